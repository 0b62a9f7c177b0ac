//! Membership by etcd: three members of etcd and three nodes, with failures of each.
#![allow(clippy::print_stdout, clippy::unwrap_used)]

mod access;
mod claims;
mod failures;
mod guide;
mod import;
mod scale;

use lab::etcd::Store;
use lab::overlay::{Cluster, Member, NEEDS};
use lab::{Case, Need, Result, cases};

pub fn cases() -> Vec<Case> {
    cases![
        NEEDS.into_iter().chain([Need::Program("etcd"), Need::Program("etcdctl")]);
        claims::nodes_claim_cidrs_and_connect,
        claims::packets_for_an_absent_nodes_claim_are_rejected,
        claims::running_node_keeps_its_name_and_cidrs,
        claims::renamed_node_keeps_its_cidrs,
        claims::clone_is_reported_and_joins_with_another_name,
        claims::claims_do_not_depend_on_clocks: [Need::TimeNamespace],
        failures::members_fail_one_after_the_other,
        failures::nodes_work_without_etcd,
        access::certificates_and_passwords_are_required,
        access::nodes_follow_changes_of_the_authentication,
        access::files_of_openssl_are_accepted_or_explained: [Need::Program("openssl")],
        failures::restore_that_reassigns_a_cidr_is_reported,
        failures::watches_that_keep_ending_are_reported,
        guide::commands_run_as_written: [Need::Program("openssl")],
        import::subnets_of_flannel_are_taken_over,
        scale::many_nodes_join_at_once: [Need::Program("curl")],
        scale::thousands_of_peers_are_programmed: [Need::Program("curl")],
    ]
}

/// The configuration of nodes with these endpoints, and the keys in `more`.
fn config(store: &Store, more: &str) -> String {
    let endpoints = store.endpoints();
    format!(
        "membership = \"etcd\"\netcd_endpoints = {endpoints:?}\nquarantine_seconds = 600\n{more}"
    )
}

/// Three nodes whose daemons have not been started, and an etcd cluster with `count` members.
fn cluster(count: u8, more: &str) -> Result<(Cluster, Store)> {
    let cluster = Cluster::new("")?;
    let store = Store::new(&cluster.fabric, count, None)?;
    for member in &cluster.members {
        configure(member, &config(&store, more))?;
    }
    Ok((cluster, store))
}

/// Appends to the configuration of a node.
fn configure(member: &Member, more: &str) -> Result {
    member.node.run(|| -> Result {
        let file = "/etc/heddle/heddle.toml";
        let text = std::fs::read_to_string(file)?;
        Ok(std::fs::write(file, text + more + "\n")?)
    })
}
