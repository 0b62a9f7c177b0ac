//! `bridge`: the effect of each configuration key on the kernel, and CHECK, GC and STATUS.
mod check;
mod exemptions;
mod external_ipam;
mod foreign;
mod frames;
mod networks;
mod optional_steps;
mod removal;
mod reuse;
mod routes;
mod settings;
mod sources;
mod vlans;

use lab::{Case, Need, Node, Plugins, Pod, Result, cases};
use serde_json::Value;

pub fn cases() -> Vec<Case> {
    let needs = [Need::HeddleCni, Need::Program("ip"), Need::Program("nft")];
    let reference = [
        Need::Reference("bridge"),
        Need::Reference("ptp"),
        Need::Reference("host-local"),
        Need::Program("ip6tables"),
    ];
    cases![
        needs;
        networks::pods_reach_each_other_and_the_gateway,
        networks::existing_bridge_is_used_unchanged,
        networks::layer_2_network_works_without_ipam,
        networks::bridge_has_a_gateway_address_for_each_subnet,
        networks::default_route_is_added_once,
        networks::conflicting_gateway_is_rejected_unless_force_address_is_set,
        routes::unusual_next_hops_pass_add_and_check,
        routes::route_through_an_unreachable_gateway_is_rejected,
        routes::default_route_in_another_table_does_not_replace_the_main_one,
        foreign::neighbours_survive_add,
        foreign::second_address_next_to_the_gateway_stays,
        foreign::force_address_keeps_the_addresses_of_other_subnets,
        foreign::ipv6_gateway_survives_a_restart_of_the_link,
        foreign::add_does_not_wait_for_stp,
        foreign::add_waits_for_a_short_forward_delay,
        foreign::pods_with_one_id_on_two_hosts_have_different_macs,
        optional_steps::calls_succeed_without_the_run_directory,
        optional_steps::ipv4_pod_starts_with_read_only_sysctls,
        optional_steps::inferred_mtu_suits_the_pod,
        external_ipam::interface_is_connected_and_guarded_at_add_and_del: [Need::Program("nsenter")],
        external_ipam::address_is_released_after_the_interface_and_its_rules_are_gone: [Need::Program("nsenter")],
        check::changes_by_other_programs_are_accepted,
        check::mtu_above_the_host_ends_is_reported,
        check::pods_of_the_reference_pass_until_they_are_damaged: reference,
        check::pods_of_the_nftables_backend_pass_until_they_are_damaged: [Need::LatestReference],
        removal::link_is_gone_and_its_names_are_free_when_del_returns,
        removal::namespace_can_be_deleted_immediately_after_del,
        removal::number_of_waiting_processes_is_bounded: [Need::Program("strace")],
        removal::del_leaves_no_zombie: [Need::Program("unshare")],
        reuse::next_pod_with_an_address_has_the_same_mac,
        reuse::ports_share_the_mac_of_the_bridge,
        reuse::address_of_a_pod_with_another_mac_is_announced,
        reuse::neighbours_learn_the_mac_of_the_next_pod,
        reuse::connections_of_the_previous_pod_are_deleted: [Need::Program("conntrack")],
        reuse::unused_addresses_need_no_conntrack_scan: [Need::Program("conntrack"), Need::Program("strace")],
        settings::add_fails_if_the_port_is_not_forwarding: [Need::Program("nsenter")],
        settings::multicast_snooping_is_on_unless_disabled,
        settings::port_settings_are_applied,
        settings::frames_with_a_spoofed_mac_are_dropped,
        settings::mtu_comes_from_the_configuration_or_the_default_route,
        networks::route_attributes_are_applied,
        networks::only_traffic_leaving_the_subnet_is_masqueraded,
        networks::gc_deletes_the_links_of_many_removed_pods,
        networks::ipv6_is_usable_when_add_returns,
        networks::ipv6_is_usable_while_other_addresses_change,
        settings::mac_address_follows_the_precedence_of_its_sources,
        settings::disabled_container_interface_stays_down,
        settings::dns_of_the_configuration_replaces_dns_of_ipam,
        settings::repeated_add_is_rejected_without_changes,
        vlans::vlans_are_set_or_rejected_as_unsupported,
        vlans::only_pods_of_the_same_vlan_communicate: [Need::VlanFiltering],
        vlans::pod_with_a_trunk_reaches_each_vlan_by_its_tag: [Need::VlanFiltering, Need::Link("vlan")],
        vlans::trunk_that_contains_vlan_1_keeps_it_as_the_native_one: [Need::VlanFiltering],
        settings::other_users_cannot_block_calls: [Need::Program("setpriv"), Need::Program("flock")],
        settings::adopted_bridge_keeps_its_mac,
        settings::bridge_without_a_mac_gets_one,
        sources::spoofed_source_addresses_are_dropped,
        sources::new_pod_sends_no_frames_to_others_without_snooping,
        sources::router_advertisements_are_dropped,
        sources::check_detects_and_del_removes_the_source_check,
        sources::del_does_not_read_the_elements_of_all_pods: [Need::Program("strace")],
        frames::special_protocols_pass_without_allowing_spoofing,
        frames::opaque_link_local_addresses_are_dropped_if_a_router_has_one,
        exemptions::pod_uses_the_sources_that_it_has_requested,
        exemptions::requests_without_a_permission_are_rejected,
        exemptions::exempt_pods_reach_other_nodes_and_dropped_pods_are_reported: [Need::Heddle, Need::Link("vxlan")],
        exemptions::add_completes_a_damaged_table,
        exemptions::pods_start_without_the_bridge_family_unless_the_check_is_required: [Need::Program("strace")],
    ]
}

/// A node with Heddle's plugins.
struct Testbed {
    node: Node,
    plugins: Plugins,
}

impl Testbed {
    fn new() -> Result<Testbed> {
        let node = Node::new("node")?;
        Ok(Testbed {
            plugins: Plugins::heddle(&node)?,
            node,
        })
    }

    fn add(&self, conf: &Value, name: &str) -> Result<(Pod, Value)> {
        let pod = self.node.pod(name)?;
        let result = self.plugins.add(conf, &pod)?.result()?;
        Ok((pod, result))
    }
}
