//! Fixed egress addresses. The API server is a fake, and the fabric's router is the outside server.

mod changes;
mod exclusions;
mod explanations;
mod lifecycle;
mod sources;
pub mod testbed;

use lab::overlay::NEEDS;
use lab::releases::PREVIOUS;
use lab::{Case, Need, cases};

pub fn cases() -> Vec<Case> {
    cases![
        NEEDS;
        sources::only_outbound_connections_of_selected_pods_get_the_address,
        sources::first_packets_have_the_address_beside_other_programs: [Need::Program("unshare")],
        sources::connections_that_clash_after_dnat_both_work,
        sources::pool_on_a_second_interface_works,
        sources::guides_routing_rule_selects_the_second_gateway,
        changes::pods_follow_addresses_labels_and_selectors,
        changes::address_survives_a_cordon_and_the_loss_of_its_holder,
        changes::late_reply_after_a_handover_does_not_expose_the_pods_address: [Need::Program("conntrack")],
        changes::stopped_daemon_needs_a_cordon_and_leaks_no_other_source_address,
        exclusions::listed_networks_are_reached_like_from_any_pod: [Need::Program("unshare")],
        exclusions::invalid_list_exempts_nothing_and_commands_agree,
        lifecycle::starting_pod_connects_after_a_restart_of_the_holder,
        lifecycle::rolling_upgrade_and_return_keep_the_address: [Need::Release(PREVIOUS)],
        lifecycle::upgrade_keeps_the_table: [Need::Release(PREVIOUS)],
        lifecycle::restart_writes_nothing_and_a_reboot_needs_no_api_server,
        lifecycle::new_pod_waits_for_outdated_services,
        lifecycle::drift_is_repaired_and_everything_is_removed,
        explanations::events_and_commands_name_the_address_and_the_obstacles,
        explanations::unsupported_settings_are_refused,
    ]
}
