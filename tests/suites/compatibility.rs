//! Tests the compatibility promises in `RELEASING.md`: every feature of the previous release keeps
//! working, and files written by any release can still be read. Most cases compare the current
//! build with the recordings in `tests/fixtures/releases`. The others run the previous release's
//! binaries.

mod configurations;
mod docker_networks;
mod feature_state;
mod guards;
mod interface;
mod joined_cluster;
mod journals;
mod older_pods;
mod record;
pub mod relay_paths;
mod release;
mod source_check;
mod state;
mod stored_paths;
mod testbed;
pub mod upgrade;
mod usage;

use std::env;

use lab::overlay::NEEDS;
use lab::{Case, Need, cases, docker, nat, releases};

const ETCD: [Need; 2] = [Need::Program("etcd"), Need::Program("etcdctl")];
const BIRD: [Need; 1] = [Need::Program("bird")];
const PREVIOUS: Need = Need::Release(releases::PREVIOUS);

pub fn cases() -> Vec<Case> {
    let mut cases = cases![
        NEEDS;
        interface::commands_keys_and_schemas_remain,
        interface::gossip_node_keeps_the_released_interface,
        interface::kubernetes_node_keeps_the_released_interface,
        interface::policy_node_keeps_the_released_interface,
        interface::etcd_node_keeps_the_released_interface: ETCD,
        interface::names_node_keeps_the_released_interface,
        interface::services_node_keeps_the_released_interface: BIRD,
        interface::networks_node_keeps_the_released_interface,
        interface::domains_node_keeps_the_released_interface,
        interface::egress_node_keeps_the_released_interface,
        configurations::recorded_files_are_valid,
        configurations::recorded_files_can_be_edited: [PREVIOUS],
        configurations::defaults_of_new_keys_collide_with_nothing,
        state::gossip_state_is_loaded,
        state::kubernetes_cache_is_loaded,
        state::policies_and_their_key_are_loaded,
        state::etcd_cache_and_keys_are_loaded: ETCD,
        state::leases_and_cached_results_are_loaded,
        state::saved_sysctls_are_restored,
        feature_state::names_are_loaded,
        feature_state::networks_are_loaded,
        feature_state::tokens_admit_a_node,
        feature_state::changed_electors_and_keys_are_loaded,
        feature_state::node_keeps_its_name,
        feature_state::flows_are_loaded,
        feature_state::services_and_their_owners_are_loaded,
        feature_state::addresses_of_load_balancers_are_announced: BIRD,
        feature_state::former_bgp_peers_are_contacted,
        feature_state::api_servers_are_contacted,
        feature_state::discovered_cluster_cidrs_are_loaded,
        stored_paths::paths_and_pending_encryption_are_loaded,
        stored_paths::node_that_ran_wireguard_starts_it_again: [Need::Link("wireguard")],
        journals::cluster_policies_nodes_and_domain_resolvers_are_loaded,
        journals::service_cidrs_are_loaded,
        journals::egress_services_are_loaded,
        docker_networks::catalog_and_endpoints_are_loaded: docker::NEEDS,
        older_pods::check_and_doctor_accept_older_pods,
        older_pods::broken_pods_still_fail: [Need::Program("nft")],
        older_pods::doctor_accepts_ports_that_a_policy_isolates,
        guards::random_packets_are_dropped_as_before: [PREVIOUS],
        guards::unencrypted_packets_are_dropped_as_before: [PREVIOUS],
        source_check::random_frames_are_dropped_as_before: [PREVIOUS, Need::Program("nft")],
        source_check::previous_release_works_on_the_same_table: [PREVIOUS, Need::Program("nft")],
        joined_cluster::upgrade_under_traffic_keeps_every_feature: [PREVIOUS],
        upgrade::cluster_is_upgraded_and_returns_without_loss: [PREVIOUS],
        upgrade::plugins_check_and_delete_each_others_pods: [PREVIOUS, Need::Program("nft")],
    ];
    // These are steps of a release, not tests.
    if env::var_os(record::COMMIT).is_some() {
        cases.extend(cases![
            NEEDS;
            record::interface_and_state: ETCD.into_iter().chain(BIRD),
            record::api_servers: [Need::Kubernetes],
            record::unfinished_upgrade,
            record::wireguard_files: [Need::Link("wireguard")],
            relay_paths::record: nat::NEEDS.into_iter().chain([Need::Link("wireguard")]),
            stored_paths::record: [Need::Program("nft")],
            docker_networks::record: docker::NEEDS,
        ]);
    }
    cases
}
