//! The hops on the destination's node, which that node's daemon reports over the overlay, and only
//! to other nodes.
use std::net::UdpSocket;
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::{Cluster, Member};
use lab::probe::uninterrupted;
use lab::{Result, wait};
use serde_json::{Value, json};

use super::{REPAIR_TIMEOUT, TIMEOUT, expect_loss, trace};

/// A fault on n3 that its daemon does not repair, and the hop at which a packet is lost.
struct Fault {
    inject: &'static str,
    object: &'static str,
    reason: &'static str,
    revert: &'static str,
}

const FAULTS: [Fault; 4] = [
    Fault {
        inject: "nft 'table ip filter { chain FORWARD { type filter hook forward priority 0; drop; }; }'",
        object: "chain FORWARD",
        reason: "firewall on n3 drops",
        revert: "nft delete table ip filter",
    },
    Fault {
        inject: "ip route add blackhole 10.32.3.0/25",
        object: "route to",
        reason: "route of n3 drops it",
        revert: "ip route delete blackhole 10.32.3.0/25",
    },
    Fault {
        inject: "ip netns exec pod ip link set eth0 down",
        object: "port of",
        reason: "no carrier",
        revert: "ip netns exec pod ip link set eth0 up; ip netns exec pod ip route add default via 10.32.3.1",
    },
    Fault {
        inject: "bridge link set dev $(ls /sys/class/net/cbr0/brif) state 0",
        object: "port of",
        reason: "not in the forwarding state",
        revert: "bridge link set dev $(ls /sys/class/net/cbr0/brif) state 3",
    },
];

pub fn faults_on_the_destination_node_are_reported() -> Result {
    let cluster = Cluster::fixed("")?;
    let pods = cluster.pods()?;
    let [n1, n2, n3] = &cluster.members[..] else {
        anyhow::bail!("the cluster has three nodes")
    };
    let [from, to2, to3] = [0, 1, 2].map(|index: usize| pods[index].addresses[0].to_string());
    let wait_until_arrives = |timeout: Duration| {
        wait::until(timeout, "trace to the destination", || {
            let (success, trace) = trace(n1, &from, &to3)?;
            ensure!(
                success && last_hop(&trace)?["what"] == "arrives",
                "{trace:#}"
            );
            Ok(())
        })
    };
    wait_until_arrives(TIMEOUT)?;
    for fault in FAULTS {
        sh(n3.node.space(), fault.inject).context(fault.inject)?;
        expect_loss_at("n3", n1, [&from, &to3], fault.object, fault.reason)
            .context(fault.inject)?;
        sh(n3.node.space(), fault.revert).context(fault.revert)?;
        wait_until_arrives(REPAIR_TIMEOUT).context(fault.revert)?;
    }

    // An address without a pod, and one of a pod that was removed without a DEL.
    let unused = [from.as_str(), "10.32.3.99"];
    expect_loss_at("n3", n1, unused, "pod", "it is not leased")?;
    sh(
        n3.node.space(),
        "ip link delete $(ls /sys/class/net/cbr0/brif)",
    )?;
    let reason = "its lease remains from a deleted container";
    expect_loss_at("n3", n1, [&from, &to3], "pod", reason)?;

    // A strict reverse path filter, with a route back that uses another interface.
    sh(
        n2.node.space(),
        "sysctl -qw net.ipv4.conf.all.rp_filter=1; ip route add 10.32.1.0/25 dev cbr0",
    )?;
    let reason = "the reverse path filter of n2 drops it";
    expect_loss_at("n2", n1, [&from, &to2], "sysctl rp_filter", reason)
}

/// Path queries and queries for summaries from the address of a node get a response, those from a
/// pod do not.
pub fn pods_get_no_response() -> Result {
    let cluster = Cluster::fixed("")?;
    let pods = cluster.pods()?;
    let mut path_query = b"hdl:12345678".to_vec();
    // In postcard format: two IPv4 addresses, and that the packet arrives by VXLAN.
    path_query.extend([0, 10, 32, 1, 2, 0, 10, 32, 3, 2, 1]);
    path_query.resize(128, 0);
    let mut summary_query = b"hdl%12345678".to_vec();
    summary_query.resize(1200, 0);
    for query in [path_query, summary_query] {
        let is_answered = |source: &str| -> Result<bool> {
            let socket = UdpSocket::bind((source, 0))?;
            socket.set_read_timeout(Some(Duration::from_millis(500)))?;
            socket.send_to(&query, "10.32.3.0:7947")?;
            Ok(uninterrupted(|| socket.recv(&mut vec![0; query.len()])).is_ok())
        };
        let pod = pods[0].addresses[0].to_string();
        ensure!(
            !pods[0].pod.run(|| is_answered(&pod))?,
            "a pod got a response"
        );
        wait::until(TIMEOUT, "response to a node", || {
            ensure!(
                cluster.members[0].node.run(|| is_answered("10.32.1.0"))?,
                "no response"
            );
            Ok(())
        })?;
    }
    Ok(())
}

/// With VXLAN blocked, a node still responds on the underlay. With a stopped daemon, packets still
/// arrive. `heddle cluster status` shows what each node reports.
pub fn blocked_vxlan_and_stopped_daemon_are_distinguished() -> Result {
    let mut cluster = Cluster::fixed("")?;
    let pods = cluster.pods()?;
    let [from, to] = [0, 2].map(|index: usize| pods[index].addresses[0].to_string());
    let [n1, _, n3] = &cluster.members[..] else {
        anyhow::bail!("the cluster has three nodes")
    };
    let block = "nft 'table ip block { chain in { type filter hook prerouting priority -500; udp dport 8472 drop; }; }'";
    sh(n3.node.space(), block)?;
    n1.wait_for("an unreachable peer", |status| {
        status["peers"]["n3"]["state"] == "unreachable"
    })?;
    let cluster_status = || n1.heddle("cluster status -o json").output();
    wait::until(TIMEOUT, "report of n3 that it reaches no node", || {
        let output = cluster_status()?;
        let nodes: Value = serde_json::from_str(&output.stdout)?;
        let unreachable = &nodes[2]["summary"]["unreachable"];
        ensure!(
            !output.status.success() && *unreachable == json!(["n1", "n2"]),
            "{nodes:#}"
        );
        Ok(())
    })?;
    let reason = "n3 responds on the underlay, but not through the overlay";
    expect_loss_at("n3", n1, [&from, &to], "pod", reason)?;
    sh(n3.node.space(), "nft delete table ip block")?;
    n1.wait_ready(2)?;
    wait::until(TIMEOUT, "no problem on any node", || {
        let output = cluster_status()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    })?;

    cluster.members[2].stop(true)?;
    let output = cluster.members[0].heddle("cluster status").output()?;
    let line = output.stdout.lines().find(|line| line.starts_with("n3 "));
    ensure!(
        line.is_some_and(|line| line.contains("no response")),
        "{output:?}"
    );
    cluster.members[0].wait_for("unanswered probes", |status| {
        status["peers"]["n3"]["state"] == "unreachable"
    })?;
    let expect_arrival = |text: &str| {
        wait::until(TIMEOUT, text, || {
            let (success, trace) = trace(&cluster.members[0], &from, &to)?;
            let what = last_hop(&trace)?["what"].as_str().unwrap_or_default();
            ensure!(success && what.contains(text), "{trace:#}");
            Ok(())
        })
    };
    // The probes of n1 compete for the one ICMP error that n3 may send in a second. Here the trace
    // gets each, and then none.
    let n3 = cluster.members[2].node.space();
    sh(n3, "sysctl -qw net.ipv4.icmp_ratemask=0")?;
    expect_arrival("no daemon is running there, but the path to the node works")?;
    sh(
        n3,
        "nft 'table ip block { chain out { type filter hook output priority 0; ip protocol icmp drop; }; }'",
    )?;
    expect_arrival("no daemon responds there, but the path to the node works")
}

/// Waits until the trace between two addresses ends with a loss on `node`.
fn expect_loss_at(
    node: &str,
    member: &Member,
    [from, to]: [&str; 2],
    object: &str,
    reason: &str,
) -> Result {
    wait::until(TIMEOUT, reason, || {
        let (success, trace) = trace(member, from, to)?;
        ensure!(!success && last_hop(&trace)?["place"] == node, "{trace:#}");
        expect_loss(&trace, object, reason)
    })
}

fn last_hop(trace: &Value) -> Result<&Value> {
    let hops = trace["hops"].as_array().context("no hops")?;
    hops.last().context("no hops")
}
