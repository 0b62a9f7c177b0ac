//! Computes the desired state: the kernel objects needed for a given set of nodes, uplink and
//! configuration.
//!
//! A VXLAN device's outer packets are either all IPv4 or all IPv6. Two nodes use IPv4 if both have
//! it. A second device doubles the work of a resync, so it exists only while some peer needs the
//! other family. A single device in external mode would need an encapsulation on every route, which
//! nexthop objects with a gateway lack. A peer's nexthop has the same id on all devices, so
//! replacing the nexthop moves all of the peer's routes at once.
//!
//! If `previous_devices` is set, our routes are appended behind the other overlay's. Replacing
//! flannel's routes would cut pods off if Heddle were removed again, because flannel only writes
//! them at startup. A higher metric would work, but would have to stay after the migration.

mod affected;
mod incremental;
mod node_addresses;
mod peers;
mod protection;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use gossip::transit::is_private;
use ipnetwork::IpNetwork;
use netlink::Mac;
use netlink::link::VxlanInfo;
use node_api::config::{Config, Routing};
use node_api::names::{DEVICES, TUNNEL, nexthop_id, vtep_gateway, vtep_mac};
use node_api::view::View;
use node_api::{Node, overlap};

pub use self::affected::AffectedKeys;
pub use self::incremental::Plan;
pub use self::peers::{Path, PeerChange, PeerPaths, Peers, changed_peers};
use self::protection::Protection;
use crate::overlay::firewall::Firewall;
use crate::overlay::underlay::{Underlay, Vtep};
use crate::overlay::wireguard::state::TunnelPeer;
use crate::overlay::wireguard::tunnel_device::TunnelDevice;

const NO_RELAY: &str = "both nodes are behind NAT, and no node can relay between them";
const COPIED_KEY: &str = "its WireGuard key is also this node's: delete wireguard.key in its \"state_dir\", and restart its daemon";

/// The complete desired state. Any of our objects that aren't listed here are deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Desired {
    /// The VXLAN devices that this node's underlay addresses allow, in [`DEVICES`] order.
    pub devices: Vec<Device>,
    /// Nexthop objects by id.
    pub nexthops: BTreeMap<u32, PeerNexthop>,
    /// The peers of the WireGuard devices, by name.
    pub tunnel_peers: BTreeMap<String, TunnelPeer>,
    /// The pod CIDRs of the peers that need encryption, by name.
    pub untrusted_subnets: BTreeMap<String, BTreeSet<IpNetwork>>,
    /// The pod CIDRs of trusted peers whose plain path has an
    /// [obstacle](super::plain_links::Obstacle).
    pub withheld_subnets: BTreeSet<IpNetwork>,
    /// Routes by destination: the pod CIDRs of peers, transit addresses, and the addresses of
    /// encrypted peers.
    pub routes: BTreeMap<IpNetwork, PeerRoute>,
    /// Whether to append our routes, so that existing routes through `previous_devices` take
    /// precedence.
    pub appends_routes: bool,
    pub firewall: Firewall,
    /// How each peer is reached, by name.
    pub peers: Peers,
    /// Whether two nexthops hashed to the same id, so that one had to take the next free id.
    has_id_collision: bool,
}

/// A VXLAN device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Device {
    pub name: &'static str,
    /// Attributes that can only be set when the device is created.
    pub info: VxlanInfo,
    pub mac: Mac,
    pub mtu: u32,
    /// The first address of each of this node's pod CIDRs.
    pub addresses: BTreeSet<IpNetwork>,
    /// FDB entries, mapping each peer's VTEP MAC to its underlay address.
    pub fdb: BTreeMap<Mac, IpAddr>,
    /// The interface index of the VPN for each pinned underlay address.
    pub vpn_links: BTreeMap<IpAddr, u32>,
    /// The peers' UDP port, if it differs from the device's own.
    pub peer_port: Option<u16>,
    /// Permanent neighbours, mapping each peer's gateway address to its VTEP MAC.
    pub neighbours: BTreeMap<IpAddr, Mac>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerNexthop {
    pub gateway: IpAddr,
    pub interface: Interface,
}

/// The outgoing interface of a nexthop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interface {
    Uplink,
    /// The VXLAN device with this number.
    Vxlan(usize),
    Tunnel(TunnelDevice),
}

/// A route to a peer's pod CIDR.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerRoute {
    /// The id of the nexthop object.
    pub nexthop: u32,
    /// The route's MTU in bytes, if it is lower than the outgoing interface's.
    pub mtu: Option<u32>,
    /// The routing table, or `None` for the main table.
    pub table: Option<u32>,
}

impl PeerRoute {
    fn new(nexthop: u32, mtu: Option<u32>) -> Self {
        Self {
            nexthop,
            mtu,
            table: None,
        }
    }
}

/// Computes the desired state for `view` on the node `own`. Other nodes with the name of this node
/// are ignored.
pub fn plan(view: &View, own: &Node, underlay: &Underlay, config: &Config) -> Desired {
    let mut desired = Desired {
        devices: (0..underlay.endpoints.len().min(DEVICES.len()))
            .map(|number| device(number, own, underlay, config))
            .collect(),
        nexthops: BTreeMap::new(),
        tunnel_peers: BTreeMap::new(),
        untrusted_subnets: BTreeMap::new(),
        withheld_subnets: BTreeSet::new(),
        routes: BTreeMap::new(),
        appends_routes: !config.previous_devices.is_empty(),
        firewall: Firewall::new(own, underlay, config).admitting_pods_of(view.nodes(), config),
        peers: BTreeMap::new(),
        has_id_collision: false,
    };
    let peers = view.nodes().filter(|node| node.name != own.name);
    // `collect` packs the B-tree's nodes, whereas repeated `insert` would leave them half empty.
    let mut planned = Vec::new();
    for peer in peers {
        let paths = desired.add(peer, own, underlay, config);
        planned.push((Arc::from(peer.name.as_str()), Arc::new(paths)));
    }
    desired.peers = planned.into_iter().collect();
    for (name, reason) in view.conflicts() {
        let paths = desired.peers.entry(name.into()).or_default();
        Arc::make_mut(paths).problem = Some(reason.to_string());
    }
    desired
}

/// The VXLAN device with this number, without the entries for peers.
fn device(number: usize, own: &Node, underlay: &Underlay, config: &Config) -> Device {
    let first_address = |cidr: &IpNetwork| IpNetwork::from(cidr.network());
    Device {
        name: DEVICES[number],
        info: VxlanInfo {
            vni: config.vni,
            local: underlay.endpoints.get(number).copied(),
            port: underlay.vxlan_port,
            learning: false,
        },
        mac: Mac::from(vtep_mac(&own.name)),
        mtu: underlay.device_mtu(number),
        addresses: own
            .pod_cidrs
            .iter()
            .filter(|cidr| cidr.is_ipv4() || underlay.has_ipv6(number))
            .map(first_address)
            .collect(),
        fdb: BTreeMap::new(),
        vpn_links: underlay.plain_links.indices(),
        peer_port: Some(config.vxlan_port).filter(|port| *port != underlay.vxlan_port),
        neighbours: BTreeMap::new(),
    }
}

impl Desired {
    /// Whether the VXLAN device with this number must exist. The first device always does; the
    /// second only while a peer uses it.
    pub fn needs_device(&self, number: usize) -> bool {
        let device = self.devices.get(number);
        device.is_some_and(|device| number == 0 || !device.fdb.is_empty())
    }

    /// Adds the kernel objects needed to reach a peer. Returns the paths to the peer, including the
    /// reason if one of its pod CIDRs had to be skipped.
    fn add(&mut self, peer: &Node, own: &Node, underlay: &Underlay, config: &Config) -> PeerPaths {
        let (vtep, other_endpoint) = underlay.vteps(peer);
        let mut paths = PeerPaths {
            paths: Vec::with_capacity(peer.pod_cidrs.len()),
            endpoint: vtep.map(|vtep| vtep.address),
            other_endpoint,
            ..PeerPaths::default()
        };
        if let Some(ip) = peer
            .endpoints
            .iter()
            .find(|ip| underlay.endpoints.contains(ip))
        {
            paths.fail(format!(
                "its underlay address {ip} is also this node's: give each node its own address"
            ));
            return paths;
        }
        let protection = Protection::new(peer, vtep, underlay, config);
        paths.encryption_cause = protection.cause;
        paths.pending_encryption = protection.pending_encryption();
        paths.has_key = peer.tunnel_keys.is_some();
        paths.is_hidden = underlay.findings.behind_nat.hidden.contains(&peer.name);
        paths.is_in_handover = protection.handover.is_some();
        if protection.cause.is_some() && protection.handover.is_none() {
            self.firewall.refused.extend(peer.endpoints.iter());
        }
        let mut subnets = BTreeSet::new();
        for &cidr in &peer.pod_cidrs {
            if let Some(conflict) = conflict_with_own(cidr, own, underlay) {
                paths.fail(conflict);
            } else {
                subnets.insert(cidr);
            }
        }
        // A new Kubernetes Node has neither a key nor a pod CIDR until its daemon starts. Don't
        // report the missing key of such a node as a problem.
        let is_running = peer.tunnel_keys.is_some() || !peer.pod_cidrs.is_empty();
        if protection.cause.is_some() && is_running {
            self.untrusted_subnets
                .insert(peer.name.clone(), subnets.clone());
        }
        if let Some(problem) = protection.missing_key_problem() {
            if is_running {
                paths.missing_key = protection.missing_key;
                paths.fail(problem);
            }
            return paths;
        }
        let mut tunnel_peer = None;
        if let Some(state) = underlay.tunnels.as_deref()
            && let Some(keys) = peer.tunnel_keys
        {
            // The kernel ignores a peer that has the device's own key, so every pass would try to
            // add it again.
            if keys.key() != state.own {
                tunnel_peer = state.peer(&peer.name, keys.key(), paths.endpoint);
            } else if protection.sends_encrypted() {
                paths.fail(COPIED_KEY.to_owned());
                return paths;
            }
        }
        self.firewall.accept(&protection.plain_endpoints);
        if let Some(tunnel_peer) = &tunnel_peer
            && protection.sends_encrypted()
        {
            paths.tunnel = Some((tunnel_peer.device, tunnel_peer.key));
            paths.relay = tunnel_peer.relay_in_use();
            paths.lan_endpoint = tunnel_peer.lan_endpoint;
        }
        // A direct path is filtered if the underlay drops packets with pod addresses on it. Only
        // `Auto` can fall back to VXLAN.
        paths.is_filtered = config.routing == Routing::Auto
            && peer
                .endpoints
                .iter()
                .any(|ip| underlay.findings.filtered.contains(ip));

        let ways = PossiblePaths {
            peer,
            underlay,
            config,
            protection: &protection,
            vtep,
            tunnel_device: paths.tunnel.map(|(device, _)| device),
            tunnel_endpoint: tunnel_peer.as_ref().and_then(TunnelPeer::dialed),
            is_filtered: paths.is_filtered,
        };
        for &cidr in &subnets {
            self.add_route(cidr, &ways, &mut paths);
        }

        if let Some(mut tunnel_peer) = tunnel_peer {
            // Always set the peer's pod CIDRs, so that WireGuard accepts packets from them even
            // while our own routes don't use the tunnel.
            tunnel_peer.pod_cidrs = subnets;
            tunnel_peer.addresses = node_addresses::of(peer, &tunnel_peer, underlay);
            self.add_node_routes(&tunnel_peer.addresses, &paths);
            tunnel_peer.needs_encryption = protection.cause.is_some();
            tunnel_peer.awaits_handshake = paths.pending_encryption.is_some();
            // Between other private addresses, a public endpoint is left over from former settings.
            let own_address = vtep.map(|vtep| underlay.addresses_for(vtep).own);
            tunnel_peer.may_be_behind_nat =
                paths.is_hidden || own_address.is_some_and(|ip| !is_private(ip));
            // The MTU of a relayed peer says nothing about its direct path.
            let mtu = if tunnel_peer.device == TunnelDevice::Direct {
                underlay.findings.transit_mtu(&peer.name)
            } else {
                None
            };
            self.add_transit_routes(peer, &tunnel_peer, mtu);
            self.tunnel_peers.insert(peer.name.clone(), tunnel_peer);
        }
        paths
    }

    /// Adds the route and nexthop for one of a peer's pod CIDRs. Records the path and its MTU in
    /// `paths`, or the reason why there is no path.
    fn add_route(&mut self, cidr: IpNetwork, ways: &PossiblePaths, paths: &mut PeerPaths) {
        let PossiblePaths { peer, underlay, .. } = *ways;
        // The peer may switch back to the direct path before we do, so the firewall must keep
        // accepting its pods' packets on the uplink.
        if ways.is_detoured(cidr) {
            self.firewall.detoured.insert(cidr);
        }
        // While the path moves to or from WireGuard, the peer may switch earlier or later than we
        // do. So keep accepting its plain packets.
        if ways.protection.handover.is_some() {
            if ways.uplink_gateway(cidr).is_some() {
                self.firewall.detoured.insert(cidr);
            } else if let Some(vtep) = ways.vtep {
                // Keep the FDB entry, so that the VXLAN device is not deleted as unused.
                let fdb = &mut self.devices[vtep.device].fdb;
                fdb.insert(peer.vtep_mac.into(), vtep.address);
            }
        }
        let nexthop = match self.choose_nexthop(cidr, ways) {
            Ok(nexthop) => nexthop,
            Err(NoPath(reason)) => return paths.fail(reason),
        };
        let id = self.add_nexthop(&peer.name, nexthop.path(), nexthop);
        // Use the measured MTU for the route if it is lower than the planned MTU. `paths` keeps the
        // planned MTU, which is the upper bound for the probes.
        let route_mtu = ways.route_mtu(cidr, nexthop.interface);
        let planned_mtu = route_mtu.unwrap_or_else(|| ways.interface_mtu(nexthop.interface));
        let measured_mtu = underlay.findings.route_mtu(&peer.name, &cidr);
        let mtu = measured_mtu
            .filter(|measured| *measured < planned_mtu)
            .or(route_mtu);
        self.routes.insert(cidr, PeerRoute::new(id, mtu));
        paths.paths.push((cidr, ways.path(cidr, nexthop)));
        paths.mtu = Some(
            paths
                .mtu
                .map_or(planned_mtu, |known| known.min(planned_mtu)),
        );
    }

    /// Chooses the nexthop for a pod CIDR. It uses WireGuard if we encrypt to this peer, otherwise
    /// the uplink if possible, and otherwise VXLAN. For VXLAN, this also adds the FDB entry and the
    /// neighbour.
    fn choose_nexthop(
        &mut self,
        cidr: IpNetwork,
        ways: &PossiblePaths,
    ) -> Result<PeerNexthop, NoPath> {
        let PossiblePaths {
            peer,
            underlay,
            config,
            ..
        } = *ways;
        let mac = Mac::from(peer.vtep_mac);
        // The gateway is the link-local address of the peer's VXLAN device or, without IPv6, the
        // first address of the CIDR.
        let gateway_in_overlay = |has_ipv6: bool| {
            if has_ipv6 {
                IpAddr::from(vtep_gateway(mac))
            } else {
                cidr.network()
            }
        };
        if let Some(device) = ways.tunnel_device {
            let has_ipv6 = underlay
                .tunnels
                .as_ref()
                .is_some_and(|state| state.has_ipv6);
            if cidr.is_ipv6() && !has_ipv6 {
                return Err(NoPath(format!(
                    "its subnet {cidr} requires IPv6, which {TUNNEL} does not have: enable it by sysctl, and use an underlay with an MTU of 1360 or more"
                )));
            }
            // WireGuard selects the peer by the destination. The gateway only has to be of the
            // right address family.
            return Ok(PeerNexthop {
                gateway: gateway_in_overlay(has_ipv6),
                interface: Interface::Tunnel(device),
            });
        }
        if ways.protection.cause.is_some() && ways.protection.sends_encrypted() {
            return Err(NoPath(match ways.vtep {
                Some(_) => NO_RELAY.to_owned(),
                None => missing_family(&underlay.endpoints),
            }));
        }
        if let Some(gateway) = ways.uplink_gateway(cidr) {
            return Ok(PeerNexthop {
                gateway,
                interface: Interface::Uplink,
            });
        }
        let plain_links = &underlay.plain_links;
        if let Some(obstacle) = ways
            .vtep
            .and_then(|vtep| plain_links.obstacle(vtep.address))
        {
            self.withheld_subnets.insert(cidr);
            return Err(NoPath(obstacle.to_string()));
        }
        if config.routing == Routing::Native {
            let family = if cidr.is_ipv4() { "IPv4" } else { "IPv6" };
            return Err(NoPath(format!(
                "\"routing\" is \"native\", but there is no route through {} to an {family} address of it, which {cidr} requires",
                underlay.name
            )));
        }
        let Some(vtep) = ways.vtep else {
            return Err(NoPath(missing_family(&underlay.endpoints)));
        };
        let has_ipv6 = underlay.has_ipv6(vtep.device);
        if cidr.is_ipv6() && !has_ipv6 {
            return Err(NoPath(format!(
                "its subnet {cidr} requires IPv6, which {} does not have: enable it by sysctl, and use an underlay with an MTU of 1330 or more (1350 over IPv6)",
                DEVICES[vtep.device]
            )));
        }
        Ok(self.add_vxlan_entries(mac, gateway_in_overlay(has_ipv6), vtep))
    }

    /// Adds routes with this MTU to the transit addresses that are reached through the peer's
    /// direct tunnel.
    fn add_transit_routes(&mut self, node: &Node, peer: &TunnelPeer, mtu: Option<u32>) {
        if peer.transit_ips.is_empty() || peer.endpoint(TunnelDevice::Direct).is_none() {
            return;
        }
        let nexthop = PeerNexthop {
            gateway: vtep_gateway(node.vtep_mac.into()).into(),
            interface: Interface::Tunnel(TunnelDevice::Direct),
        };
        let id = self.add_nexthop(&node.name, "transit", nexthop);
        for range in &peer.transit_ips {
            self.routes.insert(*range, PeerRoute::new(id, mtu));
        }
    }

    /// Adds the FDB entry and the neighbour for a peer's VXLAN device, and returns the nexthop that
    /// uses them.
    fn add_vxlan_entries(&mut self, mac: Mac, gateway: IpAddr, vtep: Vtep) -> PeerNexthop {
        let device = &mut self.devices[vtep.device];
        device.fdb.insert(mac, vtep.address);
        device.neighbours.insert(gateway, mac);
        PeerNexthop {
            gateway,
            interface: Interface::Vxlan(vtep.device),
        }
    }

    /// Adds a nexthop and returns its id. The id is a hash of the peer's name and the path; on a
    /// collision, the next free id is used.
    fn add_nexthop(&mut self, name: &str, path: &str, nexthop: PeerNexthop) -> u32 {
        let mut id = nexthop_id(name, path);
        while self
            .nexthops
            .get(&id)
            .is_some_and(|other| *other != nexthop)
        {
            self.has_id_collision = true;
            id += 1;
        }
        self.nexthops.insert(id, nexthop);
        id
    }
}

/// Why a pod CIDR cannot be reached, for the operator.
struct NoPath(String);

/// The ways in which one peer can be reached.
#[derive(Clone, Copy)]
struct PossiblePaths<'a> {
    peer: &'a Node,
    underlay: &'a Underlay,
    config: &'a Config,
    protection: &'a Protection,
    /// The peer's VXLAN endpoint, or `None` if the two nodes share no address family.
    vtep: Option<Vtep>,
    /// The WireGuard device that carries the packets; `None` if they are not encrypted.
    tunnel_device: Option<TunnelDevice>,
    /// The underlay address to which WireGuard sends directly, if it is known.
    tunnel_endpoint: Option<IpAddr>,
    /// See [`PeerPaths::is_filtered`].
    is_filtered: bool,
}

impl PossiblePaths<'_> {
    /// The peer's underlay address in the family of `cidr`.
    fn endpoint(&self, cidr: IpNetwork) -> Option<IpAddr> {
        let mut endpoints = self.peer.endpoints.iter().copied();
        endpoints.find(|ip| ip.is_ipv4() == cidr.is_ipv4())
    }

    /// Returns the [endpoint](Self::endpoint) for `cidr` if pod packets may be sent there without
    /// encapsulation. The address must be allowed to receive plain packets, and must not belong to
    /// a NAT router.
    fn plain_endpoint(&self, cidr: IpNetwork) -> Option<IpAddr> {
        self.endpoint(cidr).filter(|ip| {
            self.protection.plain_endpoints.contains(ip)
                && !self.underlay.findings.translated.contains(ip)
        })
    }

    /// Whether probes found that the direct path to this underlay address loses packets.
    fn is_direct_path_broken(&self, endpoint: IpAddr) -> bool {
        self.is_filtered || self.underlay.findings.unreachable.contains(&endpoint)
    }

    /// Whether `cidr` would use the direct path if that path weren't broken.
    fn is_detoured(&self, cidr: IpNetwork) -> bool {
        self.config.routing == Routing::Auto
            && self
                .plain_endpoint(cidr)
                .is_some_and(|ip| self.is_direct_path_broken(ip) && self.underlay.is_on_link(ip))
    }

    /// The gateway on the uplink for `cidr`: the peer itself, or a router. `None` if the packets
    /// have to be encapsulated.
    fn uplink_gateway(&self, cidr: IpNetwork) -> Option<IpAddr> {
        let endpoint = self.plain_endpoint(cidr)?;
        match self.config.routing {
            Routing::Vxlan => None,
            Routing::Native => self.underlay.gateway_to(endpoint),
            Routing::Auto => {
                let is_direct =
                    self.underlay.is_on_link(endpoint) && !self.is_direct_path_broken(endpoint);
                is_direct.then_some(endpoint)
            }
        }
    }

    /// The kind of path that packets to `cidr` take with this nexthop.
    fn path(&self, cidr: IpNetwork, nexthop: PeerNexthop) -> Path {
        match nexthop.interface {
            // The overlay that we are migrating from uses VXLAN, and still carries the packets.
            _ if self.underlay.previous_routes.contains(&cidr) => Path::Vxlan,
            Interface::Uplink if self.endpoint(cidr) == Some(nexthop.gateway) => Path::Direct,
            Interface::Uplink => Path::Native,
            Interface::Tunnel(_) => Path::Wireguard,
            Interface::Vxlan(_) => Path::Vxlan,
        }
    }

    /// The MTU in bytes for the route to `cidr`, derived from the underlay's routes. `None` means
    /// that the interface's MTU is fine.
    fn route_mtu(&self, cidr: IpNetwork, interface: Interface) -> Option<u32> {
        let underlay = self.underlay;
        match interface {
            // Pod interfaces have the overlay MTU. With br_netfilter, this node reassembles
            // fragments, and would otherwise forward a packet that fits the uplink but not the
            // destination pod's interface.
            Interface::Uplink => {
                let overlay_mtu = underlay.overlay_mtu();
                let path_mtu = self
                    .endpoint(cidr)
                    .and_then(|endpoint| underlay.path_mtu(endpoint));
                Some(path_mtu.map_or(overlay_mtu, |mtu| mtu.min(overlay_mtu)))
            }
            Interface::Tunnel(TunnelDevice::Relayed) => Some(underlay.relayed_mtu()),
            Interface::Tunnel(_) => underlay.tunnel_path_mtu(self.tunnel_endpoint?),
            Interface::Vxlan(_) => underlay.overlay_path_mtu(self.vtep?.address),
        }
    }

    /// The largest pod packet, in bytes, that `interface` can carry.
    fn interface_mtu(&self, interface: Interface) -> u32 {
        let overlay_mtu = self.underlay.overlay_mtu();
        match interface {
            Interface::Uplink => overlay_mtu,
            Interface::Tunnel(_) => overlay_mtu.min(self.underlay.tunnel_mtu()),
            Interface::Vxlan(device) => overlay_mtu.min(self.underlay.device_mtu(device)),
        }
    }
}

/// Returns a reason if routing the peer's `cidr` would divert some of this node's own addresses.
fn conflict_with_own(cidr: IpNetwork, own: &Node, underlay: &Underlay) -> Option<String> {
    if let Some(ip) = underlay.endpoints.iter().find(|ip| cidr.contains(**ip)) {
        return Some(format!(
            "its subnet {cidr} contains this node's underlay address {ip}"
        ));
    }
    let own_cidr = own.pod_cidrs.iter().find(|own| overlap(**own, cidr))?;
    Some(format!(
        "its subnet {cidr} overlaps this node's own {own_cidr}"
    ))
}

impl PeerNexthop {
    /// The path's name in the hash that yields the nexthop id. All overlay devices share one name,
    /// so replacing the nexthop moves all routes to another device at once.
    fn path(self) -> &'static str {
        match (self.interface, self.gateway) {
            (Interface::Vxlan(_) | Interface::Tunnel(_), _) => "vxlan",
            (Interface::Uplink, IpAddr::V4(_)) => "direct4",
            (Interface::Uplink, IpAddr::V6(_)) => "direct6",
        }
    }
}

/// Explains why a peer that shares no address family with this node is unreachable.
fn missing_family(own: &[IpAddr]) -> String {
    match own {
        [IpAddr::V4(_)] => "it has no IPv4 address on the underlay, and this node has only IPv4",
        [IpAddr::V6(_)] => "it has no IPv6 address on the underlay, and this node has only IPv6",
        _ => "it has no address on the underlay",
    }
    .to_owned()
}

#[cfg(test)]
mod tests;
