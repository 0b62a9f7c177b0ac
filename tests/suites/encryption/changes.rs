//! Changes of a running cluster, under continuous traffic.
use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::overlay::{Member, Placed};
use lab::probe::{Capture, LossMeter, UdpEcho, ping};
use lab::{Result, wait};
use netlink::{Handle, wireguard};
use nix::sys::signal::Signal;
use node_api::names::TUNNEL;
use serde_json::Value;

use crate::encryption::{
    EXPOSED, REQUIRED, TRUSTING, cluster, cluster_with, expect_encrypted, wait_for_path,
};

/// The interval between datagrams.
const INTERVAL: Duration = Duration::from_millis(1);
/// The interval for the other pairs of pods, so that an emulated processor suffices.
const LONG_INTERVAL: Duration = Duration::from_millis(50);

/// Changes each node from [`TRUSTING`] to [`EXPOSED`] to [`REQUIRED`], and back.
pub fn encryption_is_enabled_without_loss() -> Result {
    let cluster = cluster_with(TRUSTING)?;
    let pods = cluster.pods()?;
    let traffic = Traffic::start(&pods, 2)?;
    for member in &cluster.members {
        set_encryption(member, TRUSTING, EXPOSED)?;
        member.wait_ready(2)?;
    }
    for member in &cluster.members {
        wait_for_path(member, true)?;
    }
    for member in &cluster.members {
        set_encryption(member, EXPOSED, REQUIRED)?;
        wait_for_path(member, true)?;
    }
    let capture = Capture::start(cluster.fabric.space(), None)?;
    for (_, _, meter) in &traffic.0 {
        meter.wait_for_datagrams(5)?;
    }
    expect_encrypted(capture, "required")?;
    traffic.expect_no_loss("turning encryption on")?;

    let traffic = Traffic::start(&pods, 2)?;
    for member in &cluster.members {
        set_encryption(member, REQUIRED, EXPOSED)?;
        wait_for_path(member, true)?;
    }
    for member in &cluster.members {
        set_encryption(member, EXPOSED, TRUSTING)?;
        member.wait_ready(2)?;
    }
    for member in &cluster.members {
        wait_for_path(member, false)?;
    }
    traffic.expect_no_loss("turning encryption off")?;

    let traffic = Traffic::start(&pods, 0)?;
    for member in &cluster.members {
        wait::until(wait::TIMEOUT, "removal of the idle device", || {
            let device = member.node.space().netlink()?.link(TUNNEL)?;
            ensure!(device.is_none(), "{}", member.log());
            Ok(())
        })?;
    }
    traffic.expect_no_loss("the end of the tunnels")
}

/// A peer loses transit addresses when relays or `encryption` change. The repetitions hit a gap of
/// a few microseconds.
pub fn removed_addresses_interrupt_no_others() -> Result {
    let mut cluster = cluster("required")?;
    let pods = cluster.pods()?;
    let traffic = Traffic::start(&pods, 1)?;
    cluster.members[0].stop(false)?;
    let extra = BTreeSet::from(["198.51.100.0/24".parse()?]);
    with_tunnel(&cluster.members[0], |handle, index| {
        let before = handle.device(index)?.unwrap_or_default().peers;
        for key in before.keys().cycle().take(200) {
            let changes = (0..50).flat_map(|_| {
                [
                    wireguard::DeviceChange::AddAllowedIps(*key, extra.clone()),
                    wireguard::DeviceChange::RemoveAllowedIps(extra.clone()),
                ]
            });
            handle.change(index, &Vec::from_iter(changes))?;
        }
        let after = handle.device(index)?.unwrap_or_default().peers;
        let [before, after] = [before, after]
            .map(|peers| Vec::from_iter(peers.into_values().map(|peer| peer.allowed_ips)));
        assert_eq!(before, after);
        Ok(())
    })?;
    traffic.expect_no_loss("removal of allowed addresses")
}

pub fn with_tunnel<T: Send>(
    member: &Member,
    request: impl FnOnce(&mut wireguard::Handle, u32) -> netlink::Result<T> + Send,
) -> Result<T> {
    member.node.run(|| -> Result<T> {
        let link = Handle::new()?.link(TUNNEL)?.context(TUNNEL)?;
        Ok(request(&mut wireguard::Handle::new()?, link.index)?)
    })
}

/// Replaces one of [`TRUSTING`], [`EXPOSED`] and [`REQUIRED`] by another, and reloads the daemon.
pub fn set_encryption(member: &Member, from: &str, to: &str) -> Result {
    let exposure = |status: &Value| status["trust"]["exposure"].clone();
    let before = exposure(&member.wait_for("the trust", |status| status["trust"].is_object())?);
    member.node.run(|| -> Result {
        let file = "/etc/heddle/heddle.toml";
        let text = fs::read_to_string(file)?;
        ensure!(text.contains(from), "{text}");
        Ok(fs::write(file, text.replace(from, to))?)
    })?;
    member.running()?.signal(Signal::SIGHUP)?;
    member.wait_for(to, |status| {
        status["trust"].is_object() && exposure(status) != before
    })?;
    Ok(())
}

/// Datagrams between the pods of all nodes, in both address families.
pub struct Traffic(Vec<(String, UdpEcho, LossMeter)>);

impl Traffic {
    /// Up to two pairs use the short interval: n1 and n3, which is behind the router, by IPv4, and
    /// then n1 and n2 by IPv6.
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
                "{what}: {name}: lost {:?} of {}, longest gap {:?}",
                loss.lost, loss.sent, loss.longest_gap
            );
            lost += loss.lost.len();
        }
        ensure!(lost == 0, "{what}: {lost} datagrams were lost");
        Ok(())
    }
}
