//! Decides whether the packets of all connections may take the shortcut past the VXLAN devices.
//!
//! The programs replay what the device did with one packet for a peer. That is only accurate if all
//! of the peer's packets use the same route, queue and rules. [`examine`] looks for anything that
//! breaks this assumption, and its result goes to the programs as a [`ShortcutConfig`].

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use foreign_rules::{Interface, PacketFlow, Role, Ruleset, UDP};
use netlink::conntrack::Tuple;
use netlink::{Handle, Link, ethtool, sysctl};
use node_api::names::DEVICES;

use super::obstacle::{Obstacle, programs};
use super::queues::{self, Qdiscs};
use super::shortcut_maps::ShortcutConfig;
use super::uplink::find_uplink;
use crate::system::tcx::TcxHook;

/// The kinds of virtual links that carry a frame without looking at its IP headers. A network card
/// has no kind.
const KNOWN_UPLINKS: [&str; 6] = ["bond", "bridge", "macvlan", "tun", "veth", "vlan"];
/// The VXLAN devices take their source ports from this range.
const PORT_RANGE: &str = "net/ipv4/ip_local_port_range";
/// Operators switch this feature off for network cards that compute wrong checksums in tunnels.
/// Without it, the device has to compute them.
const CHECKSUM_OFFLOAD: &str = "tx-checksum-ip-generic";

/// The configuration for all VXLAN devices, or the first obstacle on any of them.
pub fn examine(
    route: &mut Handle,
    rules: &mut Ruleset,
    qdiscs: &Qdiscs,
    vxlan_port: u16,
) -> Result<ShortcutConfig, Obstacle> {
    // The configuration has the interface index of each device, and 0 for one that does not exist.
    let mut config = ShortcutConfig::default();
    for (index, name) in config.devices.iter_mut().zip(DEVICES) {
        if let Some(device) = route.link(name)? {
            check_device(&device, qdiscs)?;
            check_rules(rules, &device, vxlan_port)?;
            *index = device.index;
        }
    }
    // With native routing, there is nothing to bypass.
    if config == ShortcutConfig::default() {
        return Ok(config);
    }
    check_uplink(route)?;
    if route.has_multipath()? {
        return Err(Obstacle::Multipath);
    }
    let (first_port, last_port) = source_ports()?;
    Ok(ShortcutConfig {
        first_port,
        last_port,
        ..config
    })
}

/// Fails unless the uplink is an Ethernet link of a known kind, and ours is its only program.
fn check_uplink(route: &mut Handle) -> Result<(), Obstacle> {
    let index = find_uplink(route)?.ok_or(Obstacle::NoUplink)?;
    let uplink = route.link_by_index(index)?.ok_or(Obstacle::NoUplink)?;
    if let Some(kind) = uplink.kind
        && (uplink.mac.is_none() || !KNOWN_UPLINKS.contains(&kind.as_str()))
    {
        let name = uplink.name;
        return Err(Obstacle::UnknownUplink { name, kind });
    }
    check_only_program(index, &uplink.name, TcxHook::Ingress)
}

/// Fails unless the link's hook has exactly one tcx program, which we assume is ours.
fn check_only_program(index: u32, name: &str, hook: TcxHook) -> Result<(), Obstacle> {
    if programs(index, name, hook)?.len() != 1 {
        return Err(Obstacle::Programs(name.to_owned()));
    }
    Ok(())
}

/// Fails if a VXLAN device does more with a packet than the programs would replay.
fn check_device(device: &Link, qdiscs: &Qdiscs) -> Result<(), Obstacle> {
    let name = device.name.clone();
    check_only_program(device.index, &name, TcxHook::Egress)?;
    if qdiscs.are_on(device.index) {
        return Err(Obstacle::Qdisc(name));
    }
    queues::check_steering(&name)?;
    if device.has_xdp {
        return Err(Obstacle::Xdp(name));
    }
    let features = ethtool::active_features(device.index)?;
    let is_active = |wanted: &str| features.iter().any(|feature| feature == wanted);
    if is_active(ethtool::GRO) {
        return Err(Obstacle::Gro(name));
    }
    if !is_active(CHECKSUM_OFFLOAD) {
        return Err(Obstacle::Checksums(name));
    }
    Ok(())
}

/// Fails if a rule must see each outer packet, for any peer and any source port.
fn check_rules(rules: &mut Ruleset, device: &Link, vxlan_port: u16) -> Result<(), Obstacle> {
    let device = &Interface::from(device);
    // With `Role::Tunnel`, only the address family and the destination port matter.
    for any in [
        IpAddr::from(Ipv4Addr::UNSPECIFIED),
        Ipv6Addr::UNSPECIFIED.into(),
    ] {
        let packets = Tuple {
            source: any,
            source_port: 0,
            destination: any,
            destination_port: vxlan_port,
        };
        // The tunnel device is `from`. The outer packets pass neither a known output link nor the
        // bridge, so the device fills those fields too.
        let flow = PacketFlow {
            protocol: UDP,
            packets,
            is_reply: false,
            role: Role::Tunnel,
            from: device,
            to: device,
            bridge: device,
        };
        if let Some(rule) = rules.packet_rule(&flow)? {
            return Err(Obstacle::Rule(rule));
        }
    }
    Ok(())
}

/// The first and the last source port of VXLAN packets.
fn source_ports() -> Result<(u16, u16), Obstacle> {
    let range = sysctl::get(PORT_RANGE)?;
    let ports: Vec<_> = range.split_whitespace().map(str::parse).collect();
    match ports[..] {
        [Ok(first), Ok(last)] => Ok((first, last)),
        _ => Err(Obstacle::Unreadable(format!("{PORT_RANGE} is {range:?}"))),
    }
}
