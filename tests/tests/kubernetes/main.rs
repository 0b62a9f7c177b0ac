//! Heddle on a real Kubernetes cluster: installation, pod networking, upgrades, outages, and removal.

#![allow(
    clippy::print_stdout,
    reason = "the cases report measured times and rates"
)]

mod advice;
mod allocation;
mod api_server;
mod bandwidth;
mod cluster_policies;
mod conformance;
mod connectivity;
mod diagnosis;
mod dns;
mod flannel;
mod helm;
mod ingress;
mod kubectl_plugin;
mod manifests;
mod nodes;
mod packet_loss;
mod pod_churn;
mod rbac;
mod services;
mod shared_cluster;
mod takeover;
mod uninstall;
mod upgrade;
mod without_kube_proxy;

use std::process::ExitCode;

use lab::kubernetes::NEEDS;
use lab::{Need, cases};

fn main() -> ExitCode {
    let own_cluster = cases![
        NEEDS;
        allocation::addresses_stay_unique_while_the_leader_changes,
        flannel::pods_stay_connected_during_the_migration_and_the_return: flannel::NEEDS,
    ];
    // In this order: later cases delete pods, reboot nodes, remove Heddle, or restart the controllers, which then assign released pod
    // CIDRs again.
    let cases = cases![
        NEEDS;
        connectivity::nodes_become_ready_after_apply,
        connectivity::pods_reach_each_other_without_nat,
        connectivity::exec_and_logs_work_on_every_node,
        services::all_pods_respond,
        services::session_affinity_selects_one_pod,
        services::cluster_ips_work_over_tcp_and_udp,
        services::external_traffic_policies_are_respected,
        services::nftables_mode_is_supported,
        dns::names_resolve_on_every_node: [Need::KubernetesProgram("coredns")],
        ingress::rules_select_the_service: [Need::KubernetesProgram("traefik")],
        connectivity::host_ports_reach_their_pod_until_it_is_deleted,
        connectivity::host_network_pods_are_connected,
        connectivity::jobs_connect_as_their_first_instruction,
        connectivity::traffic_to_the_outside_is_masqueraded,
        bandwidth::annotations_limit_the_bandwidth,
        advice::suggested_policies_allow_only_what_was_observed,
        kubectl_plugin::commands_run_on_the_right_nodes,
        kubectl_plugin::map_in_a_browser_shows_the_refusing_policy: [Need::Program("chromium")],
        kubectl_plugin::access_needs_only_a_kubeconfig_and_the_documented_roles,
        cluster_policies::administrators_deny_connections_in_all_namespaces,
        conformance::network_tests_pass: conformance::NEEDS,
        conformance::cluster_policies::all_tests_pass:
            conformance::NEEDS.into_iter().chain(conformance::cluster_policies::NEEDS),
        upgrade::rolling_update_loses_no_packet,
        nodes::condition_reports_an_unavailable_network,
        nodes::node_without_a_daemon_stays_ready_but_gets_no_new_pods,
        api_server::idle_cluster_writes_no_node,
        rbac::missing_permissions_are_logged,
        rbac::stolen_token_changes_no_other_node,
        pod_churn::simultaneous_pods_get_distinct_addresses,
        pod_churn::pods_deleted_during_a_runtime_outage_leave_nothing,
        manifests::all_variants_are_consistent,
        uninstall::cleanup_restores_every_node,
        helm::release_is_installed_changed_and_removed: [Need::Program("helm")],
        diagnosis::doctor_reports_faults_of_the_cluster,
        nodes::draining_a_node_changes_no_other_node,
        api_server::rebooted_node_recovers_without_the_api_server,
        nodes::node_can_return_with_another_cidr_and_address,
        api_server::changes_are_followed_after_a_new_certificate_and_a_restored_backup,
    ];
    // The first one replaces kube-proxy, and the last one brings it back as a DaemonSet.
    let replacement = cases![
        NEEDS.into_iter().chain(takeover::NEEDS);
        takeover::nodes_take_over_without_loss,
        without_kube_proxy::rebooted_node_needs_no_translation,
        without_kube_proxy::services_work,
        without_kube_proxy::names_resolve: [Need::KubernetesProgram("coredns")],
        without_kube_proxy::ingress_works: [Need::KubernetesProgram("traefik")],
        without_kube_proxy::network_tests_pass: conformance::NEEDS,
        without_kube_proxy::rolling_update_of_backends_loses_nothing,
        takeover::rolling_update_of_heddle_loses_nothing,
        takeover::nodes_return_to_kube_proxy_without_loss,
    ];
    let exit_code = lab::main_in_order(own_cluster.into_iter().chain(cases).chain(replacement));
    shared_cluster::stop();
    exit_code
}
