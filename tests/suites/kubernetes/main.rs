//! Heddle on a real Kubernetes cluster: installation, pod networking, upgrades, outages, and
//! removal.
//!
//! The cases are in groups, and each group starts its own cluster. A case runs alone as well as
//! after any other one of its group: see [`fixture`].

#![allow(
    clippy::print_stdout,
    reason = "the cases report measured times and rates"
)]

mod adoption;
mod advice;
mod allocation;
mod api_server;
mod bandwidth;
mod calico;
mod chart;
mod cluster_policies;
mod conformance;
mod connectivity;
mod credentials;
mod diagnosis;
mod dns;
mod domain_names;
mod egress;
mod fixture;
mod flannel;
mod helm;
mod ingress;
mod kubectl_plugin;
mod load_balancers;
mod manifests;
mod node_access;
mod nodes;
mod operator;
mod other_networks;
mod packet_loss;
mod pod_churn;
mod previous_chart;
mod publishing;
mod rbac;
mod refusal;
mod reset;
mod service_proxy;
mod services;
mod shared_cluster;
mod stray_conflist;
mod takeover;
mod trial;
mod tutorial;
mod uninstall;
mod upgrade;

use std::process::ExitCode;

use lab::kubernetes::NEEDS;
use lab::{Case, Need, Result, cases};

use crate::shared_cluster::{Setup, SharedCluster};

const CHROMIUM: [Need; 1] = [Need::Program("chromium")];
const COREDNS: [Need; 1] = [Need::KubernetesProgram("coredns")];
const HELM: [Need; 1] = [Need::Program("helm")];
const TRAEFIK: [Need; 1] = [Need::KubernetesProgram("traefik")];

struct Group {
    name: &'static str,
    /// `None` if the cases start their clusters themselves.
    start: Option<fixture::Start>,
    cases: Vec<Case>,
}

fn main() -> Result<ExitCode> {
    let groups = groups().into_iter().map(|group| (group.name, group.cases));
    let exit_code = lab::main_in_order(groups, run_case);
    fixture::stop();
    exit_code
}

fn run_case(group: &str, body: fn() -> Result) -> Result {
    let known = groups().into_iter().find(|known| known.name == group);
    fixture::run_case(group, known.and_then(|group| group.start), body)
}

/// `.ci/run` has the first two groups, and `.ci/release` and `.ci/weekly` the others.
fn groups() -> Vec<Group> {
    vec![
        Group {
            name: "with_kube_proxy",
            start: Some(|| SharedCluster::start(Setup::FlowHistory)),
            cases: cases![
                NEEDS;
                connectivity::nodes_become_ready_after_apply,
                connectivity::pods_reach_each_other_without_nat,
                connectivity::exec_and_logs_work_on_every_node,
                connectivity::traffic_to_the_outside_is_masqueraded,
                connectivity::host_ports_reach_their_pod_until_it_is_deleted,
                services::all_pods_respond,
                services::cluster_ips_work_over_tcp_and_udp,
                cluster_policies::administrators_deny_connections_in_all_namespaces,
                kubectl_plugin::commands_run_on_the_right_nodes,
                manifests::all_variants_are_consistent,
            ],
        },
        Group {
            name: "without_kube_proxy",
            start: Some(|| SharedCluster::start(Setup::Services)),
            cases: cases![
                NEEDS.into_iter().chain(HELM);
                services::all_types_work,
                dns::names_resolve_on_every_node: COREDNS,
                service_proxy::service_problem_is_reported_by_an_event_and_the_check,
                service_proxy::rolling_update_of_backends_loses_nothing,
            ],
        },
        Group {
            name: "workloads",
            start: Some(|| SharedCluster::start(Setup::FlowHistory)),
            cases: cases![
                NEEDS;
                services::session_affinity_selects_one_pod,
                services::external_traffic_policies_are_respected,
                services::nftables_mode_is_supported,
                dns::names_resolve_on_every_node: COREDNS,
                ingress::rules_select_the_service: TRAEFIK,
                connectivity::host_network_pods_are_connected,
                node_access::policy_allows_the_api_server_and_host_network_pods,
                node_access::node_firewall_covers_node_ports,
                connectivity::jobs_connect_as_their_first_instruction,
                bandwidth::annotations_limit_the_bandwidth,
                pod_churn::simultaneous_pods_get_distinct_addresses,
                pod_churn::pods_deleted_during_a_runtime_outage_leave_nothing,
                uninstall::cleanup_restores_every_node,
            ],
        },
        Group {
            name: "tools",
            start: Some(|| SharedCluster::start(Setup::FlowHistory)),
            cases: cases![
                NEEDS;
                advice::suggested_policies_allow_only_what_was_observed,
                kubectl_plugin::map_in_a_browser_shows_the_refusing_policy: CHROMIUM,
                kubectl_plugin::access_needs_only_a_kubeconfig_and_the_documented_roles,
                kubectl_plugin::remaining_commands_and_output_formats_work,
                diagnosis::doctor_reports_faults_of_the_cluster,
            ],
        },
        Group {
            name: "adoption",
            start: Some(|| SharedCluster::start(Setup::Default)),
            cases: cases![NEEDS; adoption::suggestions_for_a_running_cluster_break_nothing: COREDNS],
        },
        Group {
            name: "domains",
            start: Some(|| SharedCluster::start(Setup::Services)),
            cases: cases![
                NEEDS.into_iter().chain(domain_names::NEEDS);
                domain_names::no_connection_after_an_answer_is_refused,
                domain_names::answers::every_form_of_answer_allows_its_addresses: [Need::Program("dig")],
                domain_names::changes::policy_changes_keep_allowed_connections,
            ],
        },
        Group {
            name: "maintenance",
            start: Some(|| SharedCluster::start(Setup::Default)),
            cases: cases![
                NEEDS;
                upgrade::rolling_update_loses_no_packet,
                nodes::condition_reports_an_unavailable_network,
                nodes::node_without_a_daemon_stays_ready_but_gets_no_new_pods,
                nodes::draining_a_node_changes_no_other_node,
                api_server::idle_cluster_writes_no_node,
                rbac::missing_permissions_are_logged,
                rbac::stolen_token_changes_no_other_node,
                rbac::doctor_reports_a_policy_that_misses_the_account,
                helm::release_is_installed_changed_and_removed: HELM,
            ],
        },
        Group {
            name: "previous_chart",
            start: None,
            cases: cases![
                NEEDS.into_iter().chain(chart::NEEDS);
                previous_chart::helm_3_upgrades_and_rolls_back,
                previous_chart::helm_4_upgrades_and_rolls_back,
            ],
        },
        Group {
            name: "outages",
            start: Some(|| SharedCluster::start(Setup::Default)),
            cases: cases![
                NEEDS;
                api_server::rebooted_node_recovers_without_the_api_server,
                nodes::node_can_return_with_another_cidr_and_address,
                api_server::changes_are_followed_after_a_new_certificate_and_a_restored_backup,
            ],
        },
        Group {
            name: "replacement",
            start: Some(takeover::start_cluster),
            cases: cases![
                NEEDS.into_iter().chain(takeover::NEEDS);
                takeover::nodes_take_over_without_loss,
                service_proxy::rebooted_node_reaches_the_api_server_without_its_cluster_ip,
                services::all_types_work,
                dns::names_resolve_on_every_node: COREDNS,
                ingress::rules_select_the_service: TRAEFIK,
                service_proxy::network_tests_pass: conformance::NEEDS,
                service_proxy::rolling_update_of_backends_loses_nothing,
                takeover::rolling_update_of_heddle_loses_nothing,
                takeover::nodes_return_to_kube_proxy_and_take_over_again_without_loss,
            ],
        },
        Group {
            name: "load_balancers",
            start: Some(|| SharedCluster::start(Setup::LoadBalancers)),
            cases: cases![
                NEEDS.into_iter().chain(HELM);
                load_balancers::all_nodes_reboot_without_the_api_server,
                load_balancers::address_leaves_a_deleted_node,
                load_balancers::pool_is_announced_to_bird_and_the_removal_leaves_nothing: [Need::Program("bird")],
                load_balancers::controller_outlives_its_configured_server,
            ],
        },
        Group {
            name: "egress",
            start: Some(|| SharedCluster::start(Setup::Egress)),
            cases: cases![NEEDS.into_iter().chain(HELM); egress::server_sees_only_the_fixed_address],
        },
        Group {
            name: "controller",
            start: None,
            cases: cases![
                NEEDS;
                allocation::addresses_stay_unique_while_the_leader_changes,
                allocation::services_survive_another_controller,
            ],
        },
        Group {
            name: "credentials",
            start: None,
            cases: cases![NEEDS; credentials::daemons_follow_changes_while_their_certificates_are_renewed],
        },
        Group {
            name: "migration",
            start: None,
            cases: cases![
                NEEDS.into_iter().chain(HELM);
                flannel::pods_stay_connected_during_the_migration_and_the_return: flannel::NEEDS,
            ],
        },
        Group {
            name: "switching",
            start: None,
            cases: cases![
                NEEDS.into_iter().chain(HELM);
                trial::leaves_calico_working: calico::NEEDS,
                trial::leaves_flannel_working: flannel::NEEDS,
                other_networks::migration_guide_works_in_both_directions: calico::NEEDS,
                stray_conflist::node_gets_no_new_pods_until_the_conflist_is_renamed: stray_conflist::NEEDS,
            ],
        },
        Group {
            name: "tutorial",
            start: None,
            cases: cases![
                lab::kubernetes::kubeadm::needs().chain(HELM);
                tutorial::cluster_of_kubeadm_survives_the_takeover_and_reboots,
            ],
        },
        Group {
            name: "reset",
            start: None,
            cases: cases![
                lab::kubernetes::kubeadm::needs().chain(HELM);
                reset::flannel_leftovers_and_kubeadm_reset_need_no_reboot,
            ],
        },
        Group {
            name: "chart",
            start: None,
            cases: cases![
                NEEDS.into_iter().chain(chart::NEEDS);
                chart::namespace_may_exist_or_be_created_by_helm,
                chart::upgrade_keeps_the_namespace_and_replaces_the_image: [Need::Program("git")],
                chart::reused_values_of_earlier_charts_keep_the_admission_policy: [Need::Program("git")],
                chart::admission_policy_follows_namespace_and_prefix,
                chart::client_side_and_server_side_apply_agree,
                chart::manual::values_are_set_and_undone,
                chart::manual::undoing_keeps_other_values,
                chart::manual::upgrade_replaces_a_configmap_that_was_edited_by_hand,
                chart::manual::upgrade_replaces_the_seccomp_patch,
                chart::manual::load_balancer_egress_and_bgp_guides_apply,
                chart::manual::kube_proxy_guide_applies,
                chart::manual::flannel_guide_hands_over_to_helm,
                chart::manual::k3s_installation_and_the_removal_apply,
                chart::manual::commands_without_helm_apply,
            ],
        },
        Group {
            name: "publishing",
            start: None,
            cases: cases![
                NEEDS.into_iter().chain(lab::publishing::NEEDS);
                publishing::helm_installs_from_the_registry,
                publishing::kubectl_applies_the_url,
            ],
        },
        Group {
            name: "upstream",
            start: Some(conformance::start_cluster),
            cases: cases![NEEDS; conformance::network_tests_pass: conformance::NEEDS],
        },
        Group {
            name: "upstream_policies",
            start: Some(|| SharedCluster::start(Setup::FlowHistory)),
            cases: cases![
                NEEDS.into_iter().chain(conformance::NEEDS);
                conformance::cluster_policies::all_tests_pass: conformance::cluster_policies::NEEDS,
            ],
        },
    ]
}
