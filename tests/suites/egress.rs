//! Fixed egress addresses. The API server is a fake, and the fabric's router is the outside server.

mod changes;
mod explanations;
mod lifecycle;
mod sources;
mod testbed;

use lab::overlay::NEEDS;
use lab::{Case, Need, cases};

pub fn cases() -> Vec<Case> {
    cases![
        NEEDS;
        sources::only_connections_of_selected_pods_to_the_outside_change,
        sources::first_packets_have_the_address_beside_other_programs: [Need::Program("unshare")],
        sources::pool_on_a_second_interface_works,
        changes::pods_follow_addresses_labels_and_selectors,
        changes::address_survives_a_cordon_and_the_loss_of_its_holder,
        lifecycle::restart_writes_nothing_and_a_reboot_needs_no_api_server,
        lifecycle::new_pod_waits_for_outdated_services,
        lifecycle::drift_is_repaired_and_everything_is_removed,
        explanations::events_and_commands_name_the_address_and_the_obstacles,
        explanations::unsupported_settings_are_refused,
    ]
}
