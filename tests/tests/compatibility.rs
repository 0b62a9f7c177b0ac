//! The promises of `RELEASING.md`: what a release offered keeps working, and what it stored opens. Most cases compare today's programs with
//! the recordings in `tests/fixtures/releases`; those of `upgrade` run the programs of a release.

mod configurations;
mod interface;
mod older_gossip;
mod older_pods;
mod programs;
mod record;
mod release;
mod state;
mod testbed;
mod upgrade;

use std::env;

use lab::overlay::NEEDS;
use lab::{Case, Need, cases};

const ETCD: [Need; 2] = [Need::Program("etcd"), Need::Program("etcdctl")];

pub fn cases() -> Vec<Case> {
    let mut cases = cases![
        NEEDS;
        interface::commands_keys_and_schemas_remain,
        interface::gossip_node_offers_everything,
        interface::kubernetes_node_offers_everything,
        interface::policy_node_offers_everything,
        interface::etcd_node_offers_everything: ETCD,
        configurations::recorded_files_are_valid,
        configurations::defaults_of_new_keys_collide_with_nothing,
        state::gossip_state_opens,
        state::kubernetes_cache_opens,
        state::policies_and_their_key_open,
        state::etcd_cache_and_keys_open: ETCD,
        state::wireguard_key_opens,
        state::leases_and_cached_results_open,
        state::saved_sysctls_are_restored,
        older_pods::check_and_doctor_accept_them,
        older_pods::broken_pods_still_fail: [Need::Program("nft")],
        older_pods::forward_rules_of_the_first_release_pass: [Need::Program("iptables-save")],
        older_pods::doctor_accepts_ports_that_a_policy_isolates,
        older_gossip::signed_datagrams_of_all_releases_are_accepted,
        older_gossip::only_authentic_datagrams_keep_routes,
        upgrade::cluster_is_upgraded_and_returns_without_loss: [Need::Variable(programs::BEFORE)],
        upgrade::plugins_check_and_delete_each_others_pods: [Need::Variable(programs::BEFORE), Need::Program("nft")],
    ];
    // These are steps of a release, not tests.
    if env::var_os(record::COMMIT).is_some() {
        cases.extend(cases![
            NEEDS;
            record::interface_and_state: ETCD,
            record::wireguard_key: [Need::Link("wireguard")],
        ]);
    }
    cases
}
