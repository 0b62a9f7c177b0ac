//! A relay: the cost of a packet beside the direct WireGuard path, the interruptions after
//! failures, and its memory.

use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::time::{Duration, SystemTime};
use std::{fs, thread};

use anyhow::Context;
use gossip::{Claim, Gossip, Key, Output, PersistentState, Reach, Settings, Time, TunnelKeys};
use lab::nat::Nat;
use lab::overlay::{Internet, Member, wait_for_route};
use lab::probe::{LossMeter, UdpEcho};
use lab::{Need, Result};
use node_api::config::Config;
use node_api::names::vtep_mac;

use super::turns::{self, Entry};
use super::{TestPath, encrypted};
use crate::progress;
use crate::row::{Findings, Row};

const HIDDEN_NODES: u8 = 200;
const PING_INTERVAL: Duration = Duration::from_millis(50);
const FAILURES: u8 = 3;

pub fn run() -> Result<Findings> {
    let mut findings = Findings::default();
    match Need::Link("wireguard").missing() {
        Some(why) => findings.skipped.push(format!("relay: {why}")),
        None => findings.rows = [memory()?, traffic()?].concat(),
    }
    for row in &mut findings.rows {
        row.id.insert_str(0, "relay.");
        row.what.insert_str(0, "relay: ");
    }
    Ok(findings)
}

/// Both paths lead through two routers with NAT.
fn traffic() -> Result<Vec<Row>> {
    let internet = Internet::new()?;
    let (mut r1, mut r2) = (internet.server("r1", 11)?, internet.server("r2", 12)?);
    let (mut client, site) = internet.home("client", 10, Nat::Preserving)?;
    let (mut near, _near) = internet.home("near", 20, Nat::Preserving)?;
    let (mut far, _far) = internet.home("far", 30, Nat::Random)?;
    r1.init("--encrypt")?;
    for member in [&mut r2, &mut client, &mut near, &mut far] {
        member.join(&r1)?;
    }
    r1.wait_ready(4)?;
    r1.heddle("electors add r2").ok()?;
    let settle = || {
        client.wait_ready(4)?;
        wait_for_route(&client, &near, &[])?;
        wait_for_route(&client, &far, &["r1", "r2"])
    };
    settle()?;
    let pods = [
        client.add_pod("pod")?,
        far.add_pod("pod")?,
        near.add_pod("pod")?,
    ];
    let paths =
        [("relayed", &pods[1]), ("direct WireGuard", &pods[2])].map(|(name, to)| TestPath {
            name,
            from: pods[0].pod.space().clone(),
            to: to.pod.space().clone(),
            address: to.addresses[0],
            service: None,
        });
    let relayed = [Entry {
        id: "packet".to_owned(),
        what: "between pods".to_owned(),
        path: paths[0].clone(),
    }];
    let mut rows = turns::compare(&paths[1], &relayed, &encrypted::WORKS)?;

    let mut longest = [0.0_f64; 3];
    for round in 0..FAILURES {
        progress("relay: failures");
        let relay = if settle()? == "r1" {
            &r1.node
        } else {
            &r2.node
        };
        let mut gaps = interruptions(&paths[..1], || internet.fabric.plugged(relay, false))?;
        internet.fabric.plugged(relay, true)?;
        settle()?;
        gaps.extend(interruptions(&paths, || site.renumber(40 + 2 * round))?);
        longest = std::array::from_fn(|index| longest[index].max(gaps[index]));
    }
    let failures = [
        ("failed", "a failed relay"),
        ("address", "a router's new address, relayed"),
        ("address_direct", "a router's new address, direct"),
    ];
    let row = |((id, what), seconds)| {
        Row::new(id, format!("longest interruption by {what}"), "s", seconds).runs(FAILURES.into())
    };
    rows.extend(failures.into_iter().zip(longest).map(row));
    Ok(rows)
}

/// The longest time without an echo on each path, in seconds.
fn interruptions(paths: &[TestPath], failure: impl FnOnce() -> Result) -> Result<Vec<f64>> {
    let mut flows = Vec::new();
    for path in paths {
        let echo = UdpEcho::start(&path.to, (path.address, 0).into())?;
        flows.push((
            LossMeter::start_at(PING_INTERVAL, &path.from, echo.address())?,
            echo,
        ));
    }
    failure()?;
    let gap = |(mut meter, _echo): (LossMeter, UdpEcho)| {
        meter.wait_for_echo()?;
        Ok(meter.stop()?.longest_gap.as_secs_f64())
    };
    flows.into_iter().map(gap).collect()
}

/// The hidden nodes are simulated: each sends its record, but makes no WireGuard handshake.
fn memory() -> Result<Vec<Row>> {
    progress("relay: memory");
    let internet = Internet::new()?;
    let mut relay = internet.server("relay", 11)?;
    relay.init("--encrypt")?;
    let (alone, kernel_alone) = (relay.memory()?, kernel_memory()?);
    greet(&internet, &relay)?;
    relay.wait_for("the hidden nodes", |status| {
        let peers = status["peers"].as_object().into_iter().flatten();
        peers
            .filter(|(_, peer)| peer["path"] == "wireguard")
            .count()
            == usize::from(HIDDEN_NODES)
    })?;
    Ok(vec![
        Row::new(
            "memory",
            format!("daemon with {HIDDEN_NODES} hidden nodes"),
            "MiB",
            relay.memory()?,
        )
        .floor(alone),
        Row::new(
            "kernel_memory",
            format!("kernel for {HIDDEN_NODES} hidden nodes"),
            "MiB",
            kernel_memory()? - kernel_alone,
        ),
    ])
}

fn greet(internet: &Internet, relay: &Member) -> Result {
    let config = relay.node.run(|| {
        Config::load(
            Path::new("/etc/heddle/heddle.toml"),
            serde_json::Map::new(),
            Vec::new,
        )
    })?;
    let own = relay.status()?["pod_cidrs"][0].take();
    let slots = (0..).filter(|slot| own != config.cidrs_of_slot(*slot)[0].to_string());
    for (number, slot) in (1..=HIDDEN_NODES).zip(slots) {
        let name = format!("hidden-{number}");
        let settings = Settings {
            is_trusting: false,
            vtep_mac: vtep_mac(&name),
            name,
            listen_port: config.gossip_port,
            endpoints: vec![[192, 168, 1, 10].into()],
            reach: Reach::Hidden,
            discovers_address: false,
            pod_cidrs: config.cidrs_of_slot(slot),
            tunnel_keys: Some(TunnelKeys::new([number; 32])),
            electors: vec![SocketAddr::from(([192, 0, 1, 11], config.gossip_port))],
            written_electors: Vec::new(),
            has_automatic_electors: false,
            grace: Duration::from_secs(300),
            cluster: config.cluster_identity(),
            keys: vec![Key::from_secret(config.keys[0].reveal().as_bytes())],
            slots: config.slots(),
            quarantine: Settings::QUARANTINE,
            keeps_slots: true,
            seed: [number; 32],
        };
        let state = PersistentState {
            claim: Some(Claim { slot, attempt: 1 }),
            ..PersistentState::default()
        };
        let now = Time {
            monotonic: Duration::ZERO,
            wall: SystemTime::UNIX_EPOCH.elapsed()?,
        };
        let socket = internet
            .fabric
            .space()
            .run(|| UdpSocket::bind("192.0.1.1:0"))?;
        for output in Gossip::new(settings, Some(state), now).1 {
            if let Output::Send { to, bytes, .. } = output {
                socket.send_to(&bytes, to)?;
            }
        }
        // No datagram is repeated, so none may find the relay's buffer full.
        thread::sleep(PING_INTERVAL);
    }
    Ok(())
}

/// The kernel's objects that it cannot reclaim, on the whole machine, in MiB.
fn kernel_memory() -> Result<f64> {
    let info = fs::read_to_string("/proc/meminfo")?;
    let kib = info
        .split_whitespace()
        .skip_while(|word| *word != "SUnreclaim:")
        .nth(1);
    Ok(kib.context("no SUnreclaim")?.parse::<f64>()? / 1024.0)
}
