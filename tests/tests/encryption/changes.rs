//! Changes of a running cluster, under continuous traffic.
use std::fs;
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::Result;
use lab::inspect::sh;
use lab::overlay::{Member, Placed};
use lab::probe::{Capture, LossMeter, UdpEcho, ping};
use nix::sys::signal::Signal;

use crate::encryption::{
    KEY_FILE, ROTATED, ROTATION_STEPS, cluster, expect_encrypted, public_key, wait_for_log,
    wait_for_path,
};

/// The interval between datagrams.
const INTERVAL: Duration = Duration::from_millis(1);
/// The interval for the other pairs of pods, so that an emulated processor suffices.
const LONG_INTERVAL: Duration = Duration::from_millis(50);

/// From "off" to "preferred" to "required", node by node, and back.
pub fn encryption_is_enabled_without_loss() -> Result {
    let cluster = cluster("off")?;
    let pods = cluster.pods()?;
    let traffic = Traffic::start(&pods, 2)?;
    for member in &cluster.members {
        set_encryption(member, "off", "preferred")?;
        member.wait_ready(2)?;
    }
    for member in &cluster.members {
        wait_for_path(member, true)?;
    }
    for member in &cluster.members {
        set_encryption(member, "preferred", "required")?;
        wait_for_path(member, true)?;
    }
    let capture = Capture::start(cluster.fabric.space(), None)?;
    for (_, _, meter) in &traffic.0 {
        meter.wait_for_datagrams(5)?;
    }
    expect_encrypted(capture, "required")?;
    traffic.expect_no_loss("off, preferred, required")?;

    let traffic = Traffic::start(&pods, 2)?;
    for member in &cluster.members {
        set_encryption(member, "required", "preferred")?;
        wait_for_path(member, true)?;
    }
    for member in &cluster.members {
        set_encryption(member, "preferred", "off")?;
        member.wait_ready(2)?;
    }
    for member in &cluster.members {
        wait_for_path(member, false)?;
    }
    traffic.expect_no_loss("required, preferred, off")
}

/// One node starts alone. The others get the command while it uses the second device, and then replace their keys at the same time.
pub fn keys_are_replaced_without_loss() -> Result {
    let cluster = cluster("required")?;
    let pods = cluster.pods()?;
    let before: Vec<_> = cluster
        .members
        .iter()
        .map(public_key)
        .collect::<Result<_>>()?;
    let traffic = Traffic::start(&pods, 1)?;
    for member in &cluster.members {
        member.heddle("rotate-key").ok()?;
        wait_for_log(&cluster.members[0], ROTATION_STEPS[1])?;
    }
    for (member, before) in cluster.members.iter().zip(before) {
        wait_for_log(member, ROTATED)?;
        ensure!(public_key(member)? != before, "the key is still {before}");
        let file = member.node.run(|| fs::read_to_string(KEY_FILE))?;
        ensure!(file.lines().count() == 1, "the devices have different keys");
        let events = member.heddle("events --json").ok()?;
        ensure!(
            events.contains("new WireGuard key") && !events.contains("another program"),
            "{events}"
        );
    }
    traffic.expect_no_loss("replacement of the keys")
}

pub fn only_old_keys_are_replaced_automatically() -> Result {
    let mut cluster = cluster("required")?;
    for (member, days) in cluster.members.iter_mut().zip([29, 31]) {
        member.stop(false)?;
        sh(
            member.node.space(),
            &format!("touch -d '{days} days ago' {KEY_FILE}"),
        )?;
        member.start()?;
    }
    wait_for_log(&cluster.members[1], ROTATED)?;
    for (member, days) in cluster.members.iter().zip([29, 0]) {
        let findings = member.heddle("doctor --json").output()?.stdout;
        ensure!(
            findings.contains(&format!("key is {days} days old")),
            "{findings}"
        );
    }
    cluster.ready()
}

fn set_encryption(member: &Member, from: &str, to: &str) -> Result {
    member.node.run(|| -> Result {
        let file = "/etc/heddle/heddle.toml";
        let text = fs::read_to_string(file)?;
        let (from, to) = (
            format!("encryption = \"{from}\""),
            format!("encryption = \"{to}\""),
        );
        ensure!(text.contains(&from), "{text}");
        Ok(fs::write(file, text.replace(&from, &to))?)
    })?;
    member.running()?.signal(Signal::SIGHUP)?;
    member
        .wait_for("the new configuration", |status| {
            status["encryption"]["mode"].as_str().unwrap_or("off") == to
        })
        .context(to.to_owned())?;
    Ok(())
}

/// Datagrams between the pods of all nodes, in both address families.
pub struct Traffic(Vec<(String, UdpEcho, LossMeter)>);

impl Traffic {
    /// Up to two pairs use the short interval: n1 and n3, which is behind the router, by IPv4, and then n1 and n2 by IPv6.
    pub fn start(pods: &[Placed], fast_pairs: usize) -> Result<Traffic> {
        let mut meters = Vec::new();
        for (index, to) in pods.iter().enumerate() {
            let sender = (index + pods.len() - 1) % pods.len();
            for (family, address) in to.addresses.iter().enumerate() {
                let interval = if family == index && index < fast_pairs {
                    INTERVAL
                } else {
                    LONG_INTERVAL
                };
                ping(pods[sender].pod.space(), *address)?;
                let server = UdpEcho::start(to.pod.space(), (*address, 0).into())?;
                let from = pods[sender].pod.space();
                let meter = LossMeter::start_at(interval, from, server.address())?;
                let name = format!("n{} to {address} every {interval:?}", sender + 1);
                meters.push((name, server, meter));
            }
        }
        Ok(Traffic(meters))
    }

    pub fn expect_no_loss(self, what: &str) -> Result {
        let mut lost = 0;
        for (name, _server, meter) in self.0 {
            let loss = meter.stop()?;
            eprintln!(
                "{what}: {name}: {} of {} lost, longest gap {:?}",
                loss.lost.len(),
                loss.sent,
                loss.longest_gap
            );
            lost += loss.lost.len();
        }
        ensure!(lost == 0, "{what}: {lost} datagrams were lost");
        Ok(())
    }
}
