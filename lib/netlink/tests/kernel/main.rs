//! Compares this crate with `ip` and `bridge` on the running kernel.
#![allow(clippy::unwrap_used, clippy::panic, clippy::print_stdout)]

mod addresses;
mod batches;
mod fdb;
mod ipsec;
mod kinds;
mod links;
mod monitor;
mod multipath;
mod namespaces;
mod neighbours;
mod nexthops;
mod offloads;
mod paths;
mod ports;
mod queues;
mod routes;
mod rules;
#[path = "../common/sandbox.rs"]
mod sandbox;
mod settings;
mod sysctls;
mod tools;
mod waiting;

use std::process::ExitCode;

/// The cases of one module, named after their functions.
macro_rules! cases {
    ($module:ident, $($case:ident),*) => {
        [$((concat!(stringify!($module), "::", stringify!($case)), $module::$case as fn())),*].to_vec()
    };
}

fn main() -> ExitCode {
    let cases = [
        cases!(
            links,
            veth_peer_is_created_in_another_namespace,
            veth_in_one_namespace_has_no_peer_netns_id,
            existing_interface_name_on_either_end_is_rejected,
            new_bridge_is_down_and_has_the_mtu,
            vxlan_device_has_the_requested_properties,
            counters_count_packets_and_bytes
        ),
        cases!(
            ports,
            port_vlans_are_set_if_the_kernel_supports_them,
            port_settings_change_only_if_given
        ),
        cases!(
            settings,
            link_settings_are_changed,
            invalid_settings_return_the_kernels_explanation,
            links_are_read_by_name_and_index,
            deleting_one_veth_end_deletes_both
        ),
        cases!(
            kinds,
            macvlan_is_created_in_another_namespace,
            moved_link_keeps_its_alternative_names,
            link_is_not_moved_if_the_name_exists,
            tap_is_persistent,
            supported_link_kinds_are_detected_without_creating_links
        ),
        cases!(
            addresses,
            an_ipv4_address_has_its_broadcast_and_scope,
            noprefixroute_adds_no_subnet_route,
            ipv6_address_is_tentative_until_dad_succeeds,
            addresses_are_listed_by_link,
            many_addresses_are_listed,
            existing_and_missing_addresses_are_errors
        ),
        cases!(
            routes,
            all_route_attributes_are_set,
            route_defaults_match_iproute2,
            create_fails_if_the_route_exists,
            replace_creates_or_replaces_one_route,
            add_path_keeps_existing_paths,
            delete_removes_only_the_matching_route,
            onlink_accepts_a_gateway_outside_all_subnets,
            a_thousand_are_listed,
            reject_routes_are_listed_separately
        ),
        cases!(queues, ingress_queue_is_deleted_while_its_filters_change),
        cases!(rules, rules_are_created_listed_and_deleted),
        cases!(
            paths,
            route_filters_select_by_link_table_and_protocol,
            route_contains_the_id_of_its_nexthop_object,
            route_lookup_equals_ip_route_get
        ),
        cases!(
            nexthops,
            nexthops_are_created_listed_replaced_and_deleted,
            invalid_nexthops_are_rejected,
            ipv4_route_can_use_an_ipv6_gateway,
            nexthops_of_other_protocols_are_not_listed,
            a_thousand_are_listed
        ),
        cases!(
            multipath,
            route_with_several_paths_is_found_in_any_table,
            group_of_nexthops_is_found
        ),
        cases!(
            offloads,
            one_feature_is_switched_at_a_time,
            missing_link_has_no_features
        ),
        cases!(ipsec, policy_of_each_direction_is_found),
        cases!(
            neighbours,
            neighbours_are_created_replaced_and_deleted,
            only_permanent_neighbours_of_the_link_are_listed
        ),
        cases!(
            fdb,
            fdb_entry_is_created_replaced_and_deleted,
            fdb_entry_names_a_link_and_is_deleted_after_that_link,
            fdb_entries_of_other_devices_are_not_listed,
            peer_of_the_other_address_family_is_rejected,
            five_thousand_fdb_entries_are_created_and_listed
        ),
        cases!(
            monitor,
            each_kind_of_change_sends_an_event,
            only_links_send_events_if_requested,
            ipv6_changes_send_events,
            changes_in_other_namespaces_send_no_event,
            event_makes_the_monitor_readable,
            lost_events_are_reported_as_overrun,
            lost_ruleset_events_are_reported_as_overrun
        ),
        cases!(
            batches,
            requests_after_a_failed_one_are_executed,
            first_of_two_errors_is_returned,
            harmless_error_hides_no_later_one,
            expired_conntrack_entry_hides_no_later_error,
            all_errors_of_a_batch_are_read,
            requests_are_executed_in_order,
            errors_contain_the_kernels_explanation
        ),
        cases!(
            namespaces,
            run_returns_to_the_previous_namespace,
            run_returns_to_the_previous_namespace_after_a_panic,
            named_namespace_is_created_and_removed,
            handle_keeps_its_namespace,
            namespaces_are_compared,
            namespace_exists_while_it_is_open,
            other_files_are_rejected
        ),
        cases!(
            sysctls,
            sysctls_belong_to_the_threads_namespace,
            ensure_writes_only_what_differs,
            interface_name_with_a_dot_needs_no_escape,
            sysctl_errors_name_key_and_value
        ),
        cases!(
            waiting,
            forwarding_port_returns_immediately,
            port_that_is_down_times_out,
            port_that_comes_up_is_detected_by_event,
            link_is_operational_only_with_a_carrier,
            spanning_tree_delay_is_waited_for,
            lost_link_events_do_not_prevent_detection,
            new_ipv6_address_is_local_after_the_wait
        ),
    ];
    sandbox::main(cases.concat(), &["ip", "bridge", "nft"], ipsec::lacks)
}
