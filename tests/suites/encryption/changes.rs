//! Changes of a running cluster, under continuous traffic.
use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::{Member, Placed};
use lab::probe::{Capture, LossMeter, UdpEcho, ping};
use lab::{Result, wait};
use netlink::{Handle, wireguard};
use nix::sys::signal::Signal;
use node_api::names::TUNNEL;

use crate::encryption::{cluster, expect_encrypted, wait_for_path};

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

/// A host route stands for packets that n1 has sent before it moved its routes.
pub fn tunnel_outlasts_a_withdrawn_key() -> Result {
    let cluster = cluster("preferred")?;
    let pods = cluster.pods()?;
    let (n1, n3) = (&cluster.members[0], &cluster.members[2]);
    for member in &cluster.members {
        wait_for_path(member, true)?;
    }
    // A daemon deletes nothing until it knows all nodes. A stale peer shows that n3 has begun.
    let stale = wireguard::DeviceChange::SetPeer {
        key: [9; 32],
        endpoint: None,
        keepalive: 0,
        allowed_ips: [].into(),
    };
    with_tunnel(n3, |handle, index| handle.change(index, &[stale]))?;
    wait_for_tunnel_peers(n3, 2)?;

    let target = pods[2].addresses[0];
    sh(
        n1.node.space(),
        &format!("ip route add {target} dev {TUNNEL} table 100; ip rule add to {target} table 100"),
    )?;
    let server = UdpEcho::start(pods[2].pod.space(), (target, 0).into())?;
    let meter = LossMeter::start_at(LONG_INTERVAL, pods[0].pod.space(), server.address())?;
    set_encryption(n1, "preferred", "off")?;
    n3.wait_for("VXLAN to n1", |status| {
        status["peers"]["n1"]["path"] == "vxlan"
    })?;
    meter.wait_for_datagrams(5)?;
    let loss = meter.stop()?;
    ensure!(loss.lost.is_empty(), "{loss:?}");
    wait_for_tunnel_peers(n3, 1)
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

fn wait_for_tunnel_peers(member: &Member, expected: usize) -> Result {
    wait::until(wait::TIMEOUT, "the removal of a stale peer", || {
        let device = with_tunnel(member, |handle, index| handle.device(index))?;
        let count = device.context(TUNNEL)?.peers.len();
        ensure!(count == expected, "{count} peers");
        Ok(())
    })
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

pub fn set_encryption(member: &Member, from: &str, to: &str) -> Result {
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
