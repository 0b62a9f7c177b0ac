//! Directed cases for open pairs: two containers that may talk on every port, and whose packets the
//! programs forward without conntrack entries.
mod access;
mod lapses;
mod obstacles;
pub mod pair;
mod releases;

use std::net::TcpStream;

use anyhow::{Context, ensure};
use lab::inspect::{has_tcx, ruleset, sh};
use lab::kubernetes::FakeObjects;
use lab::overlay::{Cluster, Member};
use lab::probe::http_request;
use lab::releases::PREVIOUS;
use lab::{Case, Need, Result, cases, wait};

use self::pair::{Pair, open_packets};
use crate::fast_path::traffic::{BusyFlow, with_open_pairs};
use crate::services::diagnosis::expect_output;

/// Exempts the packets of open pairs from the rules that drop invalid ones.
const TABLE: &str = "table inet heddle_open_pairs";

/// Without br_netfilter, conntrack would not show which path two containers of one host use.
pub fn cases(needs: &[Need]) -> Vec<Case> {
    let cases = cases![
        needs.iter().copied().chain([Need::BridgeNetfilter]);
        sparse_traffic_needs_no_conntrack_entries,
        trace_names_the_path,
        table_is_repaired_and_removed_by_cleanup,
        kubernetes_has_no_open_pairs,
        access::more_than_64_networks_are_open_and_isolated,
        access::port_lists_and_other_networks_stay_closed,
        access::reused_addresses_inherit_nothing,
        access::forged_frames_are_dropped,
        access::published_ports_work_as_on_the_slow_path,
        lapses::connections_survive_without_the_daemon,
        obstacles::rules_shapers_and_routes_keep_their_effect: [Need::Qdisc("tbf")],
        obstacles::collectors_of_events_see_each_connection: [Need::Program("conntrack")],
        obstacles::flow_history_sees_each_connection,
        releases::upgrade_and_return_lose_no_connection: [Need::Release(PREVIOUS)],
        releases::killed_previous_release_leaves_nothing: [Need::Release(PREVIOUS)],
    ];
    Case::group("open_pairs", cases)
}

/// Within a host, through VXLAN, and over a direct route.
fn sparse_traffic_needs_no_conntrack_entries() -> Result {
    let (cluster, pods) = with_open_pairs(Cluster::fixed("http = \"127.0.0.1:7948\"")?)?;
    let member = &cluster.members[0];
    let near = member.add_pod("near")?;
    let mut servers = vec![(&near, 0), (&pods[2], 2)];
    if has_tcx()? {
        servers.push((&pods[1], 1));
    }
    for (server, host) in servers {
        for address in &server.addresses {
            let pair = Pair::new(pods[0].pod.space(), server.pod.space(), *address)?;
            for member in [member, &cluster.members[host]] {
                pair.wait_until_open(member)?;
            }
            pair.wait_until_counted(member)?;
        }
    }
    ensure!(metric(member, "heddle_fast_path_open_pairs")? == 1);
    let counted = open_packets(member)?;
    wait::until(wait::TIMEOUT, "the packets in the metrics", || {
        let packets = metric(member, "heddle_fast_path_open_packets_total")?;
        ensure!(packets >= counted, "{packets} of {counted}");
        Ok(())
    })
}

fn metric(member: &Member, name: &str) -> Result<u64> {
    let stream = member.node.run(|| TcpStream::connect("127.0.0.1:7948"))?;
    let metrics = http_request(stream, "GET /metrics HTTP/1.1\r\nHost: localhost")?;
    let prefix = format!("{name} ");
    let value = metrics.lines().find_map(|line| line.strip_prefix(&prefix));
    Ok(value
        .with_context(|| format!("no metric {name}"))?
        .parse()?)
}

fn trace_names_the_path() -> Result {
    let (cluster, pods) = with_open_pairs(Cluster::fixed("")?)?;
    let member = &cluster.members[0];
    let pair = Pair::between(&pods[0], &pods[2])?;
    pair.wait_until_open(member)?;
    let command = format!("trace {} {}", pods[0].addresses[0], pair.tcp_address());
    expect_output(member, &command, true, &["open pair"]).map(drop)
}

fn table_is_repaired_and_removed_by_cleanup() -> Result {
    let (mut cluster, pods) = with_open_pairs(Cluster::fixed("")?)?;
    let member = &mut cluster.members[0];
    let space = member.node.space().clone();
    let list_table = || sh(&space, &format!("nft list {TABLE}"));
    let pair = Pair::between(&pods[0], &pods[2])?;
    pair.wait_until_open(member)?;
    let before = list_table()?;
    sh(&space, "nft flush ruleset")?;
    wait::until(wait::TIMEOUT, "the repair", || {
        let table = list_table()?;
        ensure!(table == before, "{table} instead of {before}");
        Ok(())
    })?;
    pair.wait_until_open(member)?;

    member.stop(false)?;
    assert_eq!(list_table()?, before);
    member.delete_pod(&pods[0].pod)?;
    member.heddle("cleanup").ok()?;
    let rules = ruleset(&space)?;
    ensure!(!rules.contains(TABLE), "{rules}");
    Ok(())
}

/// A later NetworkPolicy needs conntrack to tell the replies from new connections.
fn kubernetes_has_no_open_pairs() -> Result {
    let (mut cluster, _server) = Cluster::on_kubernetes("", &FakeObjects::default(), |_| {})?;
    cluster.start()?;
    cluster.ready()?;
    let pods = cluster.pods()?;
    let member = &cluster.members[0];
    // The daemon has examined the node's rules when it offloads a connection.
    let _load = BusyFlow::start(member, &pods[0], &pods[2])?;
    Pair::between(&pods[0], &pods[2])?.ensure_tracked(&member.node)?;
    let state = &member.status()?["fast_path"];
    ensure!(
        state["open_pairs"] == false && state["open_packets"] == 0,
        "{state}"
    );
    let rules = ruleset(member.node.space())?;
    ensure!(!rules.contains(TABLE), "{rules}");
    Ok(())
}
