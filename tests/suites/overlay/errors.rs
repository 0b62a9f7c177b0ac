//! Errors end the daemon with one message and the exit code of their kind. Partial problems are
//! reported, and everything else keeps working.
use std::fs;
use std::net::{TcpListener, UdpSocket};

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, NODES, gossip_config};
use lab::probe::ping;
use lab::{Fabric, Result};
use serde_json::Value;

/// `EX_UNAVAILABLE` and `EX_CONFIG` of sysexits.h.
const UNAVAILABLE: i32 = 69;
const CONFIG: i32 = 78;

/// What is prepared on the node before the daemon starts.
enum Setup {
    Nothing,
    Script(&'static str),
}

pub fn invalid_configuration_is_rejected() -> Result {
    use Setup::{Nothing, Script};
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let cases = [
        ("colour = 1", Nothing, CONFIG, "colour"),
        ("vni = 0", Nothing, CONFIG, "\"vni\": 0"),
        (
            "masquerade_exclude = [\"nonsense\"]",
            Nothing,
            CONFIG,
            "masquerade_exclude",
        ),
        (
            "",
            Script("ip route add 10.32.77.0/24 via 192.0.1.1"),
            CONFIG,
            "contains 10.32.77.0/24",
        ),
        (
            "",
            Script("ip address flush dev eth0 scope global; ip address add 10.32.9.9/24 dev eth0"),
            CONFIG,
            "10.32.9.9",
        ),
    ];
    for (number, (config, setup, code, message)) in (0..).zip(cases) {
        let config = format!("membership = \"static\"\n{config}");
        let member = Member::new(&fabric, &format!("b{number}"), 1, 21 + number, &config)?;
        let node = &member.node;
        node.run(|| fs::write("/etc/heddle/nodes.toml", ""))?;
        if let Script(script) = setup {
            sh(node.space(), script)?;
        }
        let output = member.heddle("daemon").output()?;
        ensure!(
            output.status.code() == Some(code)
                && output.stderr.contains(message)
                && !output.stderr.contains("panicked"),
            "expected {message:?}: {output:?}"
        );
        ensure!(
            sh(node.space(), "ip link")?.contains("eth0"),
            "the uplink was removed"
        );
        if config.contains("colour") {
            let check = member.heddle("config check").output()?;
            ensure!(!check.status.success(), "{check:?}");
        }
    }
    Ok(())
}

pub fn missing_privileges_and_used_ports_are_reported() -> Result {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let config = gossip_config(&["192.0.1.11"], "");
    let member = Member::new(&fabric, "n1", 1, 11, &config)?;
    let mut command = member.node.command("setpriv");
    command.args([
        "--reuid",
        "65534",
        "--clear-groups",
        "/opt/cni/heddle",
        "daemon",
    ]);
    let output = command.output()?;
    ensure!(output.status.code() == Some(UNAVAILABLE), "{output:?}");
    ensure!(output.stderr.contains("run as root"), "{output:?}");
    let _socket = member.node.run(|| UdpSocket::bind("[::]:7946"))?;
    let output = member.heddle("daemon").output()?;
    ensure!(output.status.code() == Some(UNAVAILABLE), "{output:?}");
    ensure!(
        output
            .stderr
            .contains("\"gossip_port\": cannot open UDP port 7946"),
        "{output:?}"
    );
    let status = member.heddle("status").output()?;
    ensure!(status.status.code() == Some(UNAVAILABLE), "{status:?}");
    ensure!(status.stderr.contains("Start the daemon"), "{status:?}");
    Ok(())
}

/// Every process can open these ports, which are above 1023. Without the first two, pods have full
/// connectivity.
pub fn daemon_continues_without_ports_that_another_process_holds() -> Result {
    let mut cluster = Cluster::fixed("http = \"127.0.0.1:9946\"")?;
    let pods = cluster.pods()?;
    let first = &mut cluster.members[0];
    first.stop(false)?;
    let holders = first.node.run(|| {
        let tcp = TcpListener::bind("127.0.0.1:9946")?;
        Ok::<_, std::io::Error>((tcp, UdpSocket::bind("0.0.0.0:7947")?))
    })?;
    first.start()?;
    let holder = "a process of user 0 (see `ss -lnp";
    let warns = |status: &Value, key: &str| {
        let warnings = status["warnings"].as_array().into_iter().flatten();
        warnings
            .filter_map(|warning| warning["text"].as_str())
            .any(|text| text.contains(key) && text.contains(holder))
    };
    first.wait_for("the warnings", |status| {
        warns(status, "\"http\"") && warns(status, "\"probe_port\"")
    })?;
    ping(pods[0].pod.space(), pods[1].addresses[0])?;
    let doctor = first.heddle("doctor").output()?;
    ensure!(doctor.stdout.contains("\"probe_port\""), "{doctor:?}");
    drop(holders);
    first.wait_for("the free ports", |status| {
        status["warnings"].as_array().is_some_and(Vec::is_empty)
    })?;
    first.wait_ready(2).map(drop)
}

/// n3 is behind a router, so that packets to it require VXLAN.
pub fn pods_stay_connected_while_another_program_holds_the_vxlan_port() -> Result {
    let mut cluster = Cluster::fixed("")?;
    let pods = cluster.pods()?;
    let ping_all = || -> Result {
        for (from, to) in [(0, 2), (2, 0)] {
            for address in &pods[to].addresses {
                ping(pods[from].pod.space(), *address)?;
            }
        }
        Ok(())
    };
    ping_all()?;
    let first = &mut cluster.members[0];
    let holder = hold_vxlan_port(first)?;
    let expected = "sport 8472`) holds UDP port 8472";
    for attempt in ["first start", "restart"] {
        let status = first.wait_ready(2)?;
        ensure!(
            status["warnings"].to_string().contains(expected),
            "{attempt}: {status:#}"
        );
        ping_all().context(attempt)?;
        first.stop(false)?;
        first.start()?;
    }
    first.stop(false)?;
    drop(holder);
    first.start()?;
    let status = first.wait_ready(2)?;
    ensure!(
        !status["warnings"].to_string().contains("8472"),
        "{status:#}"
    );
    ping_all()
}

/// Restarts the daemon while the returned socket holds the port, so that its VXLAN device has
/// another one.
pub fn hold_vxlan_port(member: &mut Member) -> Result<UdpSocket> {
    member.stop(false)?;
    sh(member.node.space(), "ip link delete vxlan.heddle")?;
    let holder = member.node.run(|| UdpSocket::bind("0.0.0.0:8472"))?;
    member.start()?;
    Ok(holder)
}

/// Conflicting nodes, a damaged file of nodes, and a blocked path.
pub fn partial_problems_are_reported_and_the_rest_works() -> Result {
    let cluster = Cluster::fixed("")?;
    let pods = cluster.pods()?;
    let first = &cluster.members[0];
    let conflicting = [
        &NODES[..],
        &[("n8", &["192.0.1.12"], 8), ("n9", &["192.0.1.99"], 1)],
    ]
    .concat();
    cluster.write_nodes(&conflicting)?;
    let status = first.wait_for("both conflicts", |status| {
        let problems = status["problems"].to_string();
        problems.contains("n8: its underlay address 192.0.1.12 is that of n2")
            && problems.contains("n9: its subnet 10.32.1.0/24 overlaps this node's own")
    })?;
    ensure!(
        status["peers"]["n2"]["state"] == "established" && status["ready"] == true,
        "{status:#}"
    );
    first.heddle("status").ok()?;
    ping(pods[0].pod.space(), pods[1].addresses[0])?;
    ping(pods[0].pod.space(), pods[2].addresses[0])?;

    // The nodes of the last valid file stay in use.
    first
        .node
        .run(|| fs::write("/etc/heddle/nodes.toml", "[[node]]\nname = 5"))?;
    first.wait_for("the damaged file", |status| {
        status["problems"].to_string().contains("nodes.toml")
    })?;
    ping(pods[0].pod.space(), pods[1].addresses[0])?;
    cluster.write_nodes(&NODES)?;
    first.wait_ready(2)?;

    sh(
        cluster.fabric.space(),
        "nft 'table inet block { chain c { type filter hook forward priority 0; udp dport 8472 drop; }; }'",
    )?;
    first.wait_for("the blocked path", |status| {
        let peer = &status["peers"]["n3"];
        peer["state"] == "unreachable" && peer["reason"].to_string().contains("no reply")
    })?;
    sh(cluster.fabric.space(), "nft delete table inet block")?;
    first.wait_ready(2).map(drop)
}
