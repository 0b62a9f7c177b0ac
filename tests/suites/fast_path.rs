//! The eBPF fast path: which packets use it, and that it changes nothing but their speed.
#![allow(clippy::unwrap_used)]

mod collisions;
mod differential;
mod entries;
mod forwarding;
mod gate;
mod history;
mod host_rules;
mod icmp_errors;
mod loading;
mod new_connections;
mod observers;
mod open_oracle;
pub mod open_pairs;
mod order;
mod past_the_bridge;
mod random_hosts;
mod tracking;
pub mod traffic;
mod translation;
mod tunnel;
mod verdicts;

use lab::overlay::NEEDS;
use lab::{Case, Need, cases};

use self::loading::{
    missing_capability_disables_the_fast_path, programs_load_with_the_shipped_capabilities,
};

const IPTABLES: [Need; 1] = [Need::Program("iptables")];
const CONNTRACK: [Need; 1] = [Need::Program("conntrack")];
const ETHTOOL: [Need; 1] = [Need::Program("ethtool")];
const TSHARK: [Need; 2] = [Need::Program("ethtool"), Need::Program("tshark")];

pub fn cases() -> Vec<Case> {
    let tools = ["ip", "nft", "tc"].map(Need::Program);
    let needs = [&NEEDS[..], &tools, &[Need::Qdisc("clsact")]].concat();
    let mut cases = cases![
        needs.iter().copied();
        differential::random_connections_behave_as_on_the_slow_path,
        random_hosts::few_seeds_behave_as_on_the_slow_path: random_hosts::NEEDS,
        random_hosts::many_seeds_behave_as_on_the_slow_path: random_hosts::NEEDS,
        open_oracle::few_seeds_behave_as_on_the_slow_path: open_oracle::NEEDS,
        open_oracle::many_seeds_behave_as_on_the_slow_path: open_oracle::NEEDS,
        tracking::resets_close_entries_after_gigabytes,
        tracking::idle_connections_keep_their_timeout_across_a_restart,
        tracking::stray_resets_and_silent_peers_are_recognised,
        collisions::connection_whose_directions_collide_is_offloaded,
        tracking::short_bursts_are_not_offloaded,
        tracking::idle_connections_leave_the_fast_path_and_return,
        observers::later_tcx_programs_see_each_packet: [Need::Tcx],
        observers::guard_sees_each_datagram_to_its_port: [Need::Tcx],
        observers::xdp_programs_see_each_packet,
        observers::ipvs_sees_each_packet: lab::ipvs::NEEDS,
        observers::shaper_does_not_fill_the_send_buffer,
        host_rules::stateful_objects_keep_their_effect,
        host_rules::rules_of_nftables_keep_their_effect,
        host_rules::rules_of_iptables_keep_their_effect: IPTABLES,
        host_rules::rules_of_iptables_legacy_keep_their_effect: [Need::Program("iptables-legacy")],
        host_rules::counters_of_ipset_see_each_packet: ["iptables-legacy", "ipset"].map(Need::Program),
        host_rules::common_firewalls_keep_the_fast_path_enabled: IPTABLES,
        host_rules::marks_and_priorities_match_the_slow_path,
        host_rules::accounting_helpers_and_queues_see_each_packet,
        host_rules::ipsec_policies_keep_all_connections_slow,
        host_rules::packet_steering_on_the_bridge_keeps_all_connections_slow,
        host_rules::obstacles_of_the_shortcut_leave_connections_fast: [Need::Tcx, Need::Program("ethtool")],
        host_rules::marked_packets_pass_the_vxlan_device: [Need::Tcx],
        tunnel::packets_over_ipv4_match_the_vxlan_device: TSHARK,
        tunnel::packets_over_ipv6_match_the_vxlan_device: TSHARK,
        tunnel::rules_for_outer_packets_keep_their_effect,
        tunnel::bridge_ports_see_each_packet,
        tunnel::pods_receive_packets_as_through_their_link,
        tunnel::packets_of_strangers_are_not_decapsulated,
        order::bursts_keep_their_order_behind_a_slow_packet,
        order::fragments_keep_their_place_in_a_burst,
        order::shortcut_keeps_packet_order_without_offloading,
        new_connections::live_traces_find_no_loss,
        new_connections::rules_and_source_check_see_each_connection,
        new_connections::translated_connections_reach_pods_on_the_same_node: [Need::BridgeNetfilter],
        new_connections::packets_of_all_sizes_and_their_errors_arrive: ETHTOOL,
        new_connections::changed_routes_and_hardware_addresses_apply,
        past_the_bridge::conntrack_policies_and_ip_rules_see_each_packet,
        past_the_bridge::bridge_rules_and_physdev_matches_see_each_frame: [Need::Program("iptables"), Need::BridgeNetfilter],
        icmp_errors::local_traffic_with_policies_does_not_suppress_errors,
        icmp_errors::local_service_traffic_does_not_suppress_errors: [Need::BridgeNetfilter],
        translation::translated_connections_use_the_fast_path: ETHTOOL,
        translation::unusual_datagrams_are_translated: ETHTOOL,
        translation::deleted_entries_move_flows_to_the_new_endpoint: CONNTRACK,
        programs_load_with_the_shipped_capabilities,
        missing_capability_disables_the_fast_path,
        loading::pods_wait_for_the_programs_only_with_further_plugins,
        forwarding::connections_use_the_fast_path,
        forwarding::new_rules_reach_fast_connections,
        forwarding::changes_of_the_node_reach_fast_connections: CONNTRACK,
        forwarding::forged_packets_do_not_use_the_fast_path,
        forwarding::direct_routes_use_the_fast_path_unless_the_uplink_has_filters,
        forwarding::pods_on_one_node_use_the_fast_path: [Need::BridgeNetfilter],
        forwarding::links_are_prepared_unless_egress_is_limited: [Need::Link("ifb")],
        forwarding::links_of_running_pods_are_not_prepared,
        forwarding::flooded_frames_are_not_recorded,
        forwarding::untracked_connections_bypass_the_bridge,
        forwarding::later_filters_of_the_vxlan_device_see_each_packet,
        forwarding::filters_of_others_see_each_packet: [Need::Matchall],
    ];
    cases.extend(open_pairs::cases(&needs));
    cases.extend(verdicts::cases());
    cases
}
