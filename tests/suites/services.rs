//! Services without kube-proxy, by packets. The API server is a fake; the suite `kubernetes` has a
//! real one.
#![allow(clippy::unwrap_used)]

mod changes;
mod continuity;
mod control_plane;
pub mod diagnosis;
mod health_ports;
mod lifecycle;
mod paths;
mod policies;
mod settings;
pub mod slices;
pub mod testbed;
mod third_parties;
mod traffic;

use lab::overlay::NEEDS;
use lab::{Case, Need, cases};

pub fn cases() -> Vec<Case> {
    cases![
        NEEDS.into_iter().chain([Need::Program("ip"), Need::Program("nft")]);
        traffic::cluster_ips_work_without_br_netfilter,
        traffic::cluster_ips_work_with_br_netfilter: [Need::BridgeNetfilter],
        traffic::external_addresses_follow_policies_and_source_ranges,
        traffic::missing_endpoints_and_addresses_are_refused,
        changes::endpoints_get_equal_shares_and_changes_fail_no_connection,
        changes::udp_flows_and_affinities_end_with_their_endpoint,
        continuity::table_survives_restarts_drift_and_a_missing_api_server,
        continuity::stale_conntrack_entries_do_not_block_new_services: [Need::Program("conntrack")],
        health_ports::idle_clients_do_not_exhaust_the_files: [Need::Program("prlimit")],
        health_ports::ports_pass_an_input_policy_of_drop: [Need::Program("iptables")],
        lifecycle::daemon_killed_during_updates_loses_nothing,
        lifecycle::update_is_completed_after_a_kill_at_each_step: [Need::Program("strace")],
        lifecycle::table_can_be_saved_loaded_and_removed,
        paths::sctp_fragments_and_large_segments_are_translated,
        paths::endpoints_on_the_host_network_are_reached_and_kept,
        paths::host_ports_sockets_and_the_fast_path_work_beside_services: [Need::Qdisc("clsact")],
        paths::services_work_with_native_routing,
        policies::policies_see_the_endpoint_without_br_netfilter,
        policies::policies_see_the_endpoint_with_br_netfilter: [Need::BridgeNetfilter],
        third_parties::unrelated_host_addresses_are_not_captured,
        control_plane::api_server_load_balancer_is_served_and_cannot_be_captured,
        third_parties::pod_with_another_default_route_is_reached,
        third_parties::replies_of_pods_may_take_another_way,
        third_parties::only_our_translations_pass_a_forward_policy_of_drop: [Need::Program("iptables-nft")],
        third_parties::namespace_above_its_budget_loses_its_largest_service,
        settings::keys_select_the_addresses_and_the_timeouts,
        diagnosis::services_are_listed_with_their_endpoints_and_problems,
        diagnosis::traces_follow_the_table_also_without_the_daemon: [Need::Program("iptables-nft")],
        diagnosis::doctor_names_leftovers_and_pods_that_need_br_netfilter: [Need::Program("iptables-nft")],
    ]
}
