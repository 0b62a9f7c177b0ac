//! Lets the packets of all connections bypass the bridge and the VXLAN devices, while the node is busy and nothing must see them there.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use aya::maps::{Array, HashMap, Map, MapData, MapError};
use foreign_rules::{Interface, Passage, Role, Ruleset, UDP};
use netlink::conntrack::Tuple;
use netlink::{Handle, Link, ethtool, sysctl};
use nix::time::ClockId;
use node_api::names::DEVICES;
use node_host::source_check;
use tracing::debug;

use super::links::find_uplink;
use super::shortcuts::Bypasses;
use crate::system::ebpf::{TcxHook, tcx_programs};

/// The programs ask for a permit once a second.
const VALIDITY: Duration = Duration::from_millis(1500);
/// The sizes of `permit` and `struct peer` in `bpf/fast_path/maps.h`.
const SIZE: usize = 32;
const PEER_SIZE: usize = 136;

/// The links that packets may bypass.
#[derive(Debug, Default)]
pub struct Permit {
    /// Its index and MAC.
    bridge: Option<(u32, [u8; 6])>,
    /// Their indexes, or 0.
    devices: [u32; DEVICES.len()],
    /// The first source port of VXLAN packets, and its distance from the last one.
    ports: [u16; 2],
}

impl Permit {
    /// The caller has found no filter, queue or program of others on `bridge`.
    pub fn examine(
        route: &mut Handle,
        rules: &mut Ruleset,
        links: &Bypasses,
        bridge: &str,
        vxlan_port: u16,
    ) -> netlink::Result<Self> {
        let mut permit = Self::default();
        if let Some(bridge) = route
            .link(bridge)?
            .filter(|bridge| has_only_ours(bridge.index, TcxHook::Ingress))
        {
            match rules.frame_chain(source_check::TABLE.name)? {
                Some(chain) => debug!(chain, "new connections use the bridge"),
                None => permit.bridge = bridge.mac.map(|mac| (bridge.index, mac.bytes())),
            }
        }
        if !find_uplink(route)?.is_some_and(|uplink| has_only_ours(uplink, TcxHook::Ingress)) {
            return Ok(permit);
        }
        let range = sysctl::get("net/ipv4/ip_local_port_range")?;
        if let [Ok(first), Ok(last)] = range
            .split_whitespace()
            .map(str::parse::<u16>)
            .collect::<Vec<_>>()[..]
        {
            permit.ports = [first, last.saturating_sub(first)];
        }
        for (index, name) in permit.devices.iter_mut().zip(DEVICES) {
            if let Some(device) = route.link(name)?
                && is_bare(&device, links)
                && !has_rule(rules, &device, vxlan_port)?
            {
                *index = device.index;
            }
        }
        Ok(permit)
    }
}

fn has_only_ours(link: u32, hook: TcxHook) -> bool {
    tcx_programs(link, hook) == 1
}

fn is_bare(device: &Link, links: &Bypasses) -> bool {
    // Operators switch this off for network cards that compute wrong checksums in tunnels. Then the device has to compute them.
    let computes_checksums = ethtool::active_features(device.index)
        .is_ok_and(|names| !names.iter().any(|name| name == "tx-checksum-ip-generic"));
    !computes_checksums
        && !links.has_qdisc(device.index)
        && has_only_ours(device.index, TcxHook::Egress)
}

/// Whether a rule must see each outer packet.
fn has_rule(rules: &mut Ruleset, device: &Link, vxlan_port: u16) -> netlink::Result<bool> {
    let device = &Interface {
        index: device.index,
        name: device.name.clone(),
        is_port: false,
    };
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
        let passage = Passage {
            protocol: UDP,
            packets,
            is_reply: false,
            role: Role::Tunnel,
            from: device,
            to: device,
            bridge: device,
        };
        if let Some(rule) = rules.packet_rule(&passage)? {
            debug!(%rule, "the fast path uses the VXLAN device");
            return Ok(true);
        }
    }
    Ok(false)
}

/// The variable `permit`.
pub struct PermitMap(Array<MapData, [u8; SIZE]>);

impl PermitMap {
    pub fn new(map: Map) -> Result<Self, MapError> {
        map.try_into().map(Self)
    }

    pub fn write(&mut self, permit: &Permit) -> Result<(), MapError> {
        let until = ClockId::CLOCK_MONOTONIC
            .now()
            .map_or(Duration::ZERO, |now| Duration::from(now) + VALIDITY);
        let ((bridge, mac), [first, second]) = (permit.bridge.unwrap_or_default(), permit.devices);
        let mut bytes = [0; SIZE];
        bytes[..8].copy_from_slice(&(until.as_nanos() as u64).to_ne_bytes());
        bytes[8..20].copy_from_slice([bridge, first, second].map(u32::to_ne_bytes).as_flattened());
        bytes[20..24].copy_from_slice(permit.ports.map(u16::to_ne_bytes).as_flattened());
        bytes[24..30].copy_from_slice(&mac);
        self.0.set(0, bytes, 0)
    }
}

/// The map `peers`.
pub struct RecordedPeers(HashMap<MapData, u64, [u8; PEER_SIZE]>);

impl RecordedPeers {
    pub fn new(map: Map) -> Result<Self, MapError> {
        map.try_into().map(Self)
    }

    /// The next packets from and to each peer pass the device and its guards.
    pub fn clear(&mut self) {
        for mac in self.0.keys().map_while(Result::ok).collect::<Vec<_>>() {
            // It fails only if there is no entry.
            let _ = self.0.remove(&mac);
        }
    }
}
