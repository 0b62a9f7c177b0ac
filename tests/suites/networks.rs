//! Networks, with containers that `cnitool` adds. The suites of the runtimes have their drivers.

mod addresses;
pub mod boundaries;
mod changes;
mod commands;
pub mod containers;
mod ports;
mod without_names;

use std::hash::{DefaultHasher, Hash, Hasher};

use anyhow::ensure;
use lab::etcd::Store;
use lab::inspect::sh;
use lab::overlay::{Cluster, NEEDS, gossip_config};
use lab::{Case, Need, Result, cases, releases};

use self::containers::Containers;

pub fn cases() -> Vec<Case> {
    cases![
        NEEDS.into_iter().chain(["ip", "nft"].map(Need::Program));
        random_memberships_give_the_expected_connectivity,
        many_changes_give_the_expected_connectivity,
        packets_within_a_network_pass_one_chain,
        etcd_cluster_is_isolated: [Need::Program("etcd"), Need::Program("etcdctl")],
        boundaries::hosts_and_published_ports_are_open_except_to_internal_networks: [Need::BridgeNetfilter],
        boundaries::no_frame_bypasses_the_rules: [Need::BridgeNetfilter],
        changes::disconnecting_ends_busy_connections,
        changes::disconnecting_ends_what_only_the_server_sends: [Need::Program("conntrack")],
        changes::rules_hold_without_the_daemon_and_after_a_boot,
        changes::addresses_reused_during_a_partition_inherit_nothing,
        ports::random_lists_give_the_expected_connectivity,
        ports::lists_hold_beside_the_previous_release: [Need::Release(releases::PREVIOUS)],
        ports::allowed_ports_work_and_others_are_explained,
        ports::full_flow_set_affects_one_network_and_is_reported,
        ports::stream_to_a_silent_client_survives_a_restart,
        addresses::server_connects_back_to_a_client_with_two_interfaces,
        commands::hosts_have_names_and_ignored_names_are_reported,
        commands::names_belong_to_networks: [Need::Program("dig")],
        commands::own_project_wins_and_free_addresses_are_named,
        commands::refusals_are_explained,
        commands::mistakes_leave_nothing,
        addresses::udp_replies_come_from_the_asked_address,
        addresses::hosts_connect_from_each_of_their_addresses,
        without_names::disabling_dns_keeps_containers_connected,
        without_names::internal_container_reaches_no_other_server,
    ]
}

pub fn cluster(config: &str) -> Result<Cluster> {
    started(Cluster::new(&gossip_config(
        &["192.0.1.11"],
        &format!("names = true\n{config}"),
    ))?)
}

/// Only the first node has `br_netfilter`, as Docker 28 does not load it.
fn started(mut cluster: Cluster) -> Result<Cluster> {
    for member in &cluster.members[1..] {
        sh(
            member.node.space(),
            "for key in /proc/sys/net/bridge/bridge-nf-call-*; do ! test -e $key || echo 0 >$key; done",
        )?;
    }
    cluster.start()?;
    cluster.ready()?;
    Ok(cluster)
}

fn random_memberships_give_the_expected_connectivity() -> Result {
    change_randomly(1, 20)
}

fn many_changes_give_the_expected_connectivity() -> Result {
    (2..6).try_for_each(|seed| change_randomly(seed, 60))
}

/// Connects and disconnects seven containers. Every seventh check happens while a daemon is dead.
fn change_randomly(seed: u64, steps: usize) -> Result {
    const NETWORKS: [&str; 4] = ["heddle", "shop", "blog", "back:internal"];
    let (mut cluster, mut all, mut hasher) =
        (cluster("")?, Containers::default(), DefaultHasher::new());
    let mut choose = |count: usize| {
        seed.hash(&mut hasher);
        hasher.finish() as usize % count
    };
    for step in 1..=steps {
        let (number, network) = (choose(7), NETWORKS[choose(4)]);
        let (member, name) = (&cluster.members[number % 3], format!("c{number}"));
        let connected = all.networks_of(&name);
        if connected.len() == 2 || connected.iter().any(|it| it == network) {
            all.disconnect(&name, &connected[choose(connected.len())])?;
            all.wait_for_matrix()?;
        } else {
            all.connect(member, &name, network)?;
            all.expect_matrix()?;
        }
        if step % 7 == 0 {
            let member = &mut cluster.members[choose(3)];
            member.stop(true)?;
            all.expect_matrix()?;
            member.start()?;
            all.expect_matrix()?;
            cluster.ready()?;
        }
    }
    // A replacement of the table hides a defect of its incremental updates.
    for member in &cluster.members {
        let log = member.log();
        ensure!(
            !log.contains("cannot update the rules of networks"),
            "{log}"
        );
    }
    Ok(())
}

/// The chains of remote members, which have no rule for a network, are made to drop everything.
fn packets_within_a_network_pass_one_chain() -> Result {
    const CLOSE_REMOTE_CHAINS: &str = r"
        table='inet heddle_networks'
        for chain in $(nft list table $table | sed -nE 's/.*chain ((in|out)-\S+).*/\1/p'); do
            nft list chain $table $chain | grep -q 'network shop' || nft insert rule $table $chain drop
        done
        nft list table $table | grep -A1 -E 'chain (in|out)-' | grep -c drop | grep -x 2";
    let mut cluster = cluster("")?;
    let mut all = Containers::default();
    all.connect(&cluster.members[0], "web", "shop")?;
    all.connect(&cluster.members[1], "db", "shop")?;
    all.expect_matrix()?;
    for member in &mut cluster.members[..2] {
        member.stop(true)?;
        sh(member.node.space(), CLOSE_REMOTE_CHAINS)?;
    }
    all.expect_matrix()
}

fn etcd_cluster_is_isolated() -> Result {
    let cluster = Cluster::new("membership = \"etcd\"\nnames = true")?;
    let store = Store::new(&cluster.fabric, 1, None)?;
    for member in &cluster.members {
        sh(
            member.node.space(),
            &format!(
                "echo 'etcd_endpoints = {:?}' >>/etc/heddle/heddle.toml",
                store.endpoints()
            ),
        )?;
    }
    let cluster = started(cluster)?;
    Containers::of_two_projects(&cluster.members[0], &cluster.members[2])?.expect_matrix()
}
