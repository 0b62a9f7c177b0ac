//! The plugins that attach a pod by another kind of link than `bridge`, and those that change its
//! routing: connectivity, rejected configurations, CHECK, GC and DEL, and known defects of the
//! reference plugins.
mod contract;
mod dhcp;
mod external_ipam;
mod host_device;
mod ipvlan_vlan_dummy;
mod macvlan;
mod ptp;
mod reference_pods;
mod sbr;
mod tap;
mod vrf;

use lab::{Case, Need, cases};

const NEEDS: [Need; 3] = [Need::HeddleCni, Need::Program("ip"), Need::Program("nft")];
const STRACE: [Need; 1] = [Need::Program("strace")];
const MACVLAN: [Need; 1] = [Need::Link("macvlan")];
const IPVLAN: [Need; 1] = [Need::Link("ipvlan")];
const VLAN: [Need; 1] = [Need::Link("vlan")];
const DUMMY: [Need; 1] = [Need::Link("dummy")];
const VRF: [Need; 1] = [Need::Link("vrf")];

pub fn cases() -> Vec<Case> {
    let cases = [
        ptp_cases(),
        host_device_cases(),
        macvlan_cases(),
        tap_cases(),
        ipvlan_vlan_dummy_cases(),
        dhcp_cases(),
        reference_pod_cases(),
        sbr_cases(),
        vrf_cases(),
    ];
    cases.into_iter().flatten().collect()
}

fn ptp_cases() -> Vec<Case> {
    let reference = ["ptp", "host-local", "static"].map(Need::Reference);
    cases![
        NEEDS;
        ptp::pods_reach_each_other_and_other_hosts,
        ptp::only_traffic_leaving_the_subnet_is_masqueraded,
        ptp::spoofed_source_addresses_are_dropped,
        ptp::result_describes_both_interfaces,
        ptp::gateway_is_derived_or_configured,
        ptp::several_addresses_can_share_a_gateway,
        ptp::address_in_use_is_rejected,
        ptp::invalid_configurations_are_rejected,
        ptp::check_detects_each_change,
        ptp::del_succeeds_in_every_state,
        ptp::concurrent_calls_succeed,
        ptp::gc_removes_only_stale_attachments,
        ptp::status_reports_an_exhausted_range,
        ptp::add_is_undone_when_a_system_call_fails: STRACE,
        ptp::reference_defects_are_absent: reference.into_iter().chain([Need::Program("iptables")]),
        ptp::attachments_migrate_from_and_to_the_reference_plugin: reference,
    ]
}

fn host_device_cases() -> Vec<Case> {
    let reference = ["host-device", "host-local", "static"].map(Need::Reference);
    cases![
        NEEDS;
        host_device::device_is_moved_to_the_pod_and_back,
        host_device::device_is_found_by_every_key,
        host_device::device_of_a_userspace_driver_is_accepted,
        host_device::alias_of_the_device_is_restored,
        host_device::network_of_the_device_is_moved_to_the_pod,
        host_device::leased_address_and_onlink_route_are_moved_to_the_pod,
        host_device::failed_add_restores_the_network_of_the_device,
        host_device::failed_external_ipam_leaves_the_device_its_addresses: reference,
        host_device::del_of_another_plugin_keeps_the_device,
        host_device::check_accepts_a_removed_alias,
        host_device::invalid_configurations_are_rejected,
        host_device::check_detects_each_change,
        host_device::del_succeeds_in_every_state,
        host_device::device_returned_by_the_kernel_gets_its_name_back,
        host_device::del_fails_while_the_name_of_the_device_is_in_use,
        host_device::concurrent_calls_succeed,
        host_device::failed_add_leaves_the_device_unchanged,
        host_device::add_is_undone_when_a_system_call_fails: STRACE,
        host_device::reference_defects_are_absent: reference,
        host_device::devices_migrate_from_and_to_the_reference_plugin: reference,
    ]
}

fn macvlan_cases() -> Vec<Case> {
    let reference = ["macvlan", "host-local", "static"].map(Need::Reference);
    let cases = cases![
        NEEDS;
        macvlan::pods_reach_each_other_and_other_hosts,
        macvlan::modes_decide_which_pods_can_communicate,
        macvlan::pod_without_ipam_is_connected,
        macvlan::master_is_configured_or_taken_from_the_default_route,
        macvlan::link_in_container_uses_a_master_in_the_pod,
        macvlan::mac_address_follows_the_precedence_of_its_sources,
        macvlan::pods_of_the_same_name_have_different_macs_on_two_hosts,
        macvlan::mac_of_a_pod_without_ipam_is_stable_across_releases,
        macvlan::master_can_be_a_macvlan_or_a_long_alternative_name,
        macvlan::del_removes_a_link_with_a_changed_alias,
        macvlan::repeated_add_is_rejected,
        macvlan::invalid_configurations_are_rejected,
        macvlan::check_detects_each_change,
        macvlan::del_succeeds_in_every_state,
        macvlan::concurrent_calls_succeed,
        macvlan::gc_removes_only_stale_attachments,
        macvlan::status_reports_an_invalid_master,
        macvlan::add_is_undone_when_a_system_call_fails: STRACE,
        macvlan::reference_defects_are_absent: reference,
        macvlan::attachments_migrate_from_and_to_the_reference_plugin: reference,
        external_ipam::external_ipam_plugin_is_called,
    ];
    cases.into_iter().map(|case| case.needs(MACVLAN)).collect()
}

fn tap_cases() -> Vec<Case> {
    let cases = cases![
        NEEDS;
        tap::device_has_the_configured_properties,
        tap::program_exchanges_packets_with_the_pod,
        tap::device_becomes_a_port_of_a_bridge_in_the_pod,
        tap::device_without_ipam_is_created,
        tap::repeated_add_is_rejected,
        tap::invalid_configurations_are_rejected,
        tap::check_detects_each_change,
        tap::del_succeeds_in_every_state,
        tap::concurrent_calls_succeed,
        tap::gc_removes_only_stale_attachments,
        tap::add_is_undone_when_a_system_call_fails: STRACE,
    ];
    let kernel = [Need::Link("tap")];
    cases.into_iter().map(|case| case.needs(kernel)).collect()
}

fn ipvlan_vlan_dummy_cases() -> Vec<Case> {
    cases![
        NEEDS;
        ipvlan_vlan_dummy::kernel_support_is_used_or_reported_as_missing,
        ipvlan_vlan_dummy::invalid_configurations_are_rejected,
        ipvlan_vlan_dummy::del_succeeds_without_an_attachment,
        ipvlan_vlan_dummy::ipvlan_connects_pods: IPVLAN,
        ipvlan_vlan_dummy::ipvlan_accepts_an_ipvlan_as_master_and_a_larger_mtu: IPVLAN,
        ipvlan_vlan_dummy::ipvlan_fulfils_the_contract: IPVLAN,
        ipvlan_vlan_dummy::ipvlan_uses_the_addresses_of_prev_result: IPVLAN,
        ipvlan_vlan_dummy::ipvlan_add_is_undone_when_a_system_call_fails: [IPVLAN, STRACE].concat(),
        ipvlan_vlan_dummy::vlan_connects_pods: VLAN,
        ipvlan_vlan_dummy::vlan_without_ipam_is_created: VLAN,
        ipvlan_vlan_dummy::vlan_fulfils_the_contract: VLAN,
        ipvlan_vlan_dummy::vlan_with_a_link_is_rejected_until_del: VLAN,
        ipvlan_vlan_dummy::vlan_add_is_undone_when_a_system_call_fails: [VLAN, STRACE].concat(),
        ipvlan_vlan_dummy::dummy_fulfils_the_contract: DUMMY,
        ipvlan_vlan_dummy::dummy_add_is_undone_when_a_system_call_fails: [DUMMY, STRACE].concat(),
    ]
}

fn dhcp_cases() -> Vec<Case> {
    let cases = cases![
        NEEDS;
        dhcp::macvlan_acquires_and_releases_a_lease: MACVLAN,
        dhcp::bridge_acquires_and_releases_a_lease,
        dhcp::host_device_acquires_and_releases_a_lease,
        dhcp::ipvlan_acquires_and_releases_a_lease: IPVLAN,
        dhcp::vlan_acquires_and_releases_a_lease: VLAN,
        dhcp::calls_without_the_daemon_leave_no_link_in_the_pod: MACVLAN,
    ];
    let programs = [Need::Reference("dhcp"), Need::Program("dnsmasq")];
    cases.into_iter().map(|case| case.needs(programs)).collect()
}

fn reference_pod_cases() -> Vec<Case> {
    let plugin = |kind| [Need::Link(kind)];
    let cases = cases![
        NEEDS;
        reference_pods::check_accepts_a_macvlan: plugin("macvlan"),
        reference_pods::check_accepts_a_host_device,
        reference_pods::check_accepts_an_ipvlan: plugin("ipvlan"),
        reference_pods::check_accepts_a_vlan: plugin("vlan"),
        reference_pods::check_accepts_a_dummy: plugin("dummy"),
        reference_pods::check_accepts_a_tap: plugin("tap"),
    ];
    let reference = [Need::LatestReference];
    cases
        .into_iter()
        .map(|case| case.needs(reference))
        .collect()
}

fn sbr_cases() -> Vec<Case> {
    let reference = ["sbr", "bridge", "host-local"].map(Need::Reference);
    cases![
        NEEDS;
        sbr::replies_leave_through_the_interface_of_the_request,
        sbr::each_address_has_its_own_table,
        sbr::configured_table_gets_rules_only,
        sbr::source_hints_keep_the_subnet_in_the_main_table,
        sbr::repeated_add_and_a_second_interface_are_supported,
        sbr::invalid_configurations_are_rejected,
        sbr::check_detects_each_change,
        sbr::del_succeeds_in_every_netns_state,
        sbr::del_succeeds_after_the_link_was_deleted,
        sbr::concurrent_calls_succeed,
        sbr::add_is_undone_when_a_system_call_fails: STRACE,
        sbr::reference_defects_are_absent: reference,
        sbr::rules_migrate_from_and_to_the_reference_plugin: reference,
    ]
}

fn vrf_cases() -> Vec<Case> {
    cases![
        NEEDS;
        vrf::kernel_support_is_used_or_reported_as_missing,
        vrf::invalid_configurations_are_rejected,
        vrf::interface_of_a_bridge_is_rejected,
        vrf::del_succeeds_without_an_attachment,
        vrf::packets_use_the_table_of_the_vrf: VRF,
        vrf::del_of_the_last_member_removes_the_vrf: VRF,
        vrf::check_detects_each_change: VRF,
        vrf::del_succeeds_in_every_netns_state: VRF,
        vrf::concurrent_calls_succeed: VRF,
        vrf::add_is_undone_when_a_system_call_fails: [VRF, STRACE].concat(),
    ]
}
