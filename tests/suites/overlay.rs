//! The overlay daemon on three virtual nodes: connectivity, repair, restarts, gossip, guards and
//! monitoring.
#![allow(clippy::unwrap_used)]

mod address_families;
mod connectivity;
mod drift;
mod environments;
mod errors;
mod events;
mod forward;
mod gossip;
pub mod guards;
mod identity;
mod idle;
mod monitoring;
pub mod mtu;
mod netem;
pub mod observability;
mod repair;
mod restarts;
mod source_validation;
mod underlay;

use lab::overlay::NEEDS;
use lab::{Case, Need, cases};

pub fn cases() -> Vec<Case> {
    let mut cases = cases![
        NEEDS;
        connectivity::every_pod_reaches_every_pod,
        connectivity::only_routed_paths_use_vxlan,
        connectivity::egress_is_masqueraded_except_for_exclusions,
        connectivity::nodes_and_pods_reach_each_other,
        connectivity::ipv6_underlay_carries_both_families,
        connectivity::path_mtu_applies_to_one_peer,
        mtu::pods_survive_a_changed_uplink_in_both_directions,
        mtu::path_without_fragments_carries_tcp_and_recovers,
        idle::idle_cluster_goes_quiet_and_still_detects_a_dead_node,
        guards::connections::connections_of_a_pod_are_limited: [Need::Program("conntrack")],
        guards::connections::only_open_connections_of_the_pod_itself_count,
        guards::default_route::packets_for_absent_pods_stay_in_the_cluster,
        guards::default_route::host_sends_nothing_upstream_for_an_absent_member_also_after_a_restart,
        guards::default_route::only_heddles_own_replies_are_dropped_and_doctor_names_the_route: [Need::Program("socat")],
        guards::default_route::host_reaches_an_overlapping_site_and_pods_need_a_route,
        guards::default_route::guests_of_a_bridged_uplink_are_not_guarded: [Need::BridgeNetfilter],
        guards::ports::ports_of_pods_and_other_hosts_are_not_guarded,
        guards::ports::ports_are_protected_on_all_addresses_of_nodes: [Need::Program("curl")],
        guards::ports::virtual_servers_of_ipvs_reach_only_pods: [Need::Ipvs],
        guards::ports::guards_can_be_disabled,
        guards::broadcasts::daemon_does_not_masquerade_on_the_bridge: [Need::BridgeNetfilter],
        guards::broadcasts::plugin_does_not_masquerade_on_the_bridge: [Need::BridgeNetfilter],
        forward::pods_are_connected_with_the_policy_drop: [Need::Program("iptables-nft")],
        forward::rules_that_drop_packets_of_pods_are_kept_and_reported: [Need::Program("iptables-nft")],
        forward::policy_of_iptables_legacy_is_reported: [Need::Program("iptables-legacy")],
        source_validation::vxlan_packets_of_strangers_are_dropped,
        source_validation::vxlan_packets_to_a_replaced_port_are_dropped,
        source_validation::vxlan_packets_of_pods_are_dropped,
        source_validation::vxlan_packets_with_the_address_of_a_peer_are_dropped,
        source_validation::masqueraded_vxlan_packets_are_dropped,
        source_validation::forged_pod_addresses_are_dropped,
        underlay::uplink_and_addresses_stay_while_they_work,
        underlay::range_selects_the_address,
        underlay::route_to_a_larger_network_is_no_conflict,
        underlay::ipv4_pods_need_no_ipv6,
        underlay::vxlan_devices_of_other_programs_work,
        underlay::hosts_reach_pods_with_the_address_of_the_uplink,
        underlay::datagrams_of_all_sizes_arrive_with_br_netfilter: [Need::BridgeNetfilter],
        underlay::vxlan_replaces_filtered_direct_paths,
        address_families::pods_stay_connected_when_a_node_loses_ipv4,
        address_families::published_addresses_follow_a_lost_family,
        address_families::direct_paths_are_replaced_when_a_node_loses_a_family,
        address_families::pair_that_only_ipv6_connects_restarts_on_ipv6,
        address_families::nodes_with_one_family_join,
        repair::each_object_is_repaired,
        repair::saved_ruleset_can_be_loaded,
        repair::vxlan_device_is_repaired,
        repair::overlay_follows_the_uplink,
        repair::foreign_objects_are_not_changed,
        repair::membership_changes_are_applied,
        repair::own_writes_cause_no_resync,
        repair::drift_is_repaired_during_membership_changes,
        drift::overlay_table_is_repaired,
        drift::policy_table_is_repaired,
        drift::changes_without_a_daemon_are_repaired_at_its_start,
        drift::changes_to_other_tables_cause_no_resync,
        drift::change_with_a_lost_notification_is_repaired,
        drift::repairs_have_a_bounded_rate,
        restarts::killed_daemons_lose_no_packet,
        restarts::killed_daemons_with_gossip_lose_no_packet,
        restarts::restart_without_changes_writes_nothing,
        restarts::young_cluster_keeps_its_routes_over_a_restart,
        restarts::changed_configuration_is_reloaded,
        restarts::cleanup_restores_the_node,
        gossip::nodes_find_each_other,
        gossip::node_with_another_key_is_ignored,
        gossip::claim_survives_an_outage_of_the_elector,
        gossip::missing_elector_is_a_warning,
        gossip::electors_change_in_single_steps,
        gossip::unreachable_node_is_removed,
        gossip::peers_that_answer_probes_are_kept_without_gossip,
        gossip::exhausted_cluster_cidr_is_reported,
        gossip::unresolvable_and_duplicate_names_are_reported,
        identity::node_keeps_its_name_when_the_host_name_changes,
        identity::renamed_node_keeps_its_cidrs_and_its_pods,
        identity::clone_takes_nothing_and_joins_with_its_own_name,
        identity::clone_does_not_use_the_entry_of_the_original,
        netem::gossip_works_on_an_unreliable_underlay: [Need::Qdisc("netem")],
        netem::probes_measure_delay_and_loss: [Need::Qdisc("netem")],
        events::changes_are_reported_with_object_and_remedy,
        events::journal_gets_priorities_despite_an_unknown_level,
        observability::status_api_serves_socket_and_port,
        observability::output_has_the_requested_format_and_width: [Need::Program("script")],
        observability::pods_and_nodes_are_listed,
        observability::flags_override_environment_and_file,
        observability::cni_status_reports_the_state_of_the_daemon,
        observability::completions_and_manual_pages_are_generated,
        observability::report_is_complete_and_contains_no_secret,
        monitoring::metrics_port_serves_only_metrics,
        monitoring::clients_of_the_metrics_port_cause_little_work,
        monitoring::dashboard_and_alerts_work_with_prometheus: monitoring::NEEDS,
        errors::invalid_configuration_is_rejected,
        errors::missing_privileges_and_used_ports_are_reported,
        errors::daemon_continues_without_ports_that_another_process_holds,
        errors::pods_stay_connected_while_another_program_holds_the_vxlan_port,
        errors::partial_problems_are_reported_and_the_rest_works,
    ];
    cases.extend(Case::group("environments", environments::cases()));
    cases
}
