//! Losses between nodes that take the daemon some seconds to notice.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, NODES};
use lab::wait::TIMEOUT;
use lab::{Result, wait};

use super::{doctor, problems};

/// Drops these packets when they arrive at a node, and no others.
fn drop_only(member: &Member, packets: &str) -> Result {
    let chain = "chain in { type filter hook prerouting priority -500;";
    let script = format!(
        "nft 'table inet block {{}}; delete table inet block; table inet block {{ {chain} {packets} drop; }}; }}'"
    );
    sh(member.node.space(), &script).map(drop)
}

/// The two commands that gate a rolling upgrade.
pub fn node_that_is_cut_off_fails_right_after_its_start() -> Result {
    let mut cluster = Cluster::fixed("")?;
    sh(
        cluster.fabric.space(),
        "nft 'table inet block { chain c { type filter hook forward priority 0; udp dport { 7947, 8472 } drop; }; }'",
    )?;
    let n3 = &mut cluster.members[2];
    n3.stop(false)?;
    n3.start()?;
    n3.heddle("status --wait=60").ok()?;
    let (success, findings) = doctor(n3, "")?;
    let mut texts = problems(&findings).filter_map(|problem| problem["text"].as_str());
    ensure!(
        !success && texts.any(|text| text.starts_with("n1: unreachable")),
        "{findings:#?}"
    );
    Ok(())
}

/// n3 loses the IPv6 packets of n1, and later only its probes.
pub fn lost_ipv6_is_reported_on_both_nodes() -> Result {
    let cluster = Cluster::fixed("")?;
    let [n1, n2, n3] = &cluster.members[..] else {
        anyhow::bail!("the cluster has three nodes")
    };
    let _pods = cluster.pods()?;
    for (member, peer) in [(n1, "n3"), (n3, "n1")] {
        member.wait_for("IPv6 probes", |status| {
            status["peers"][peer]["received_ipv6"] == "all"
        })?;
    }
    drop_only(n3, "ip6 saddr fd32:0:0:1::/64")?;
    for (member, text) in [
        (n3, "n1: IPv4 works, but its IPv6 packets are lost"),
        (n1, "n3: IPv4 works, but IPv6 packets to it are lost"),
    ] {
        wait::until(TIMEOUT, text, || {
            let status = member.heddle("status").ok()?;
            ensure!(status.contains(text), "{status}");
            ensure!(!status.starts_with("ok"), "{status}");
            Ok(())
        })?;
        let output = member.heddle("doctor").output()?;
        let is_error = |line: &str| line.starts_with("BAD") && line.contains(text);
        ensure!(output.stdout.lines().any(is_error), "{output:?}");
    }
    let events = n3.heddle("events").ok()?;
    ensure!(events.contains("IPv6 packets are lost"), "{events}");
    n2.heddle("doctor").ok()?;

    drop_only(n3, "ip6 saddr fd32:0:0:1::/64 udp dport 7947")?;
    let output = n1.heddle("doctor").ok()?;
    ensure!(output.contains("answers pings over IPv6"), "{output}");

    sh(n3.node.space(), "nft delete table inet block")?;
    n1.wait_for("the end of the warning", |status| {
        status["peers"]["n3"]["ipv6_problem"].is_null()
    })
    .map(drop)
}

/// Clusters are dual-stack by default, also where only IPv4 was ever allowed.
pub fn lost_ipv6_that_never_worked_fails_only_when_used() -> Result {
    let mut cluster = Cluster::new("membership = \"static\"")?;
    cluster.write_nodes(&NODES)?;
    drop_only(&cluster.members[2], "ip6 saddr fd32:0:0:1::/64")?;
    cluster.start()?;
    cluster.ready()?;
    let n1 = &cluster.members[0];
    n1.wait_for("the loss", |status| {
        status["peers"]["n3"]["ipv6_problem"].is_string()
    })?;
    let output = n1.heddle("doctor").ok()?;
    ensure!(output.contains("IPv6 packets to it are lost"), "{output}");

    let pods = cluster.pods()?;
    let server = SocketAddr::new(pods[2].addresses[1], 80);
    // The probe of `trace` is not a waiting client.
    let trace = format!("trace {} {server} --json", pods[0].addresses[1]);
    let output = n1.heddle(&trace).output()?;
    ensure!(output.stdout.contains("no_answer"), "{output:?}");
    n1.heddle("doctor").ok()?;

    let connect = || TcpStream::connect_timeout(&server, Duration::from_secs(2));
    ensure!(pods[0].pod.run(connect).is_err(), "IPv6 works");
    let output = n1.heddle("doctor").output()?;
    let is_error = |line: &str| line.starts_with("BAD") && line.contains("n3: IPv4 works");
    ensure!(output.stdout.lines().any(is_error), "{output:?}");
    Ok(())
}

/// That host reports its own problem, and containers use IPv4.
pub fn host_without_ipv6_raises_no_alarm_on_its_peers() -> Result {
    let mut cluster = Cluster::new("membership = \"static\"")?;
    cluster.write_nodes(&NODES)?;
    sh(
        cluster.members[2].node.space(),
        "sysctl -qw net.ipv6.conf.all.disable_ipv6=1",
    )?;
    cluster.start()?;
    let n1 = &cluster.members[0];
    n1.wait_for("missing IPv6 probes", |status| {
        let peer = &status["peers"]["n3"];
        peer["state"] == "established"
            && peer["received_ipv4"] == "all"
            && peer["received_ipv6"] == "none"
    })?;
    let output = n1.heddle("doctor").ok()?;
    ensure!(!output.contains("IPv6"), "{output}");
    Ok(())
}
