//! The desired state: which kernel objects follow from the set of nodes, this node's uplink, and the configuration.

mod affected;
mod incremental;
mod peers;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;
use netlink::Mac;
use netlink::link::VxlanInfo;
use node_api::config::{Config, Encryption, Routing};
use node_api::names::{DEVICES, TUNNEL, nexthop_id, vtep_gateway, vtep_mac};
use node_api::view::View;
use node_api::{Node, overlap};

pub use self::affected::AffectedKeys;
pub use self::incremental::Plan;
pub use self::peers::{Path, PeerChange, PeerPaths, Peers, changed_peers};
use crate::overlay::firewall::Firewall;
use crate::overlay::underlay::{Underlay, Vtep};
use crate::overlay::wireguard::state::{DIRECT, RELAYED, TunnelPeer, TunnelState, key_of};

const MISSING_KEY: &str = "it has no WireGuard key, but \"encryption\" is \"required\": set \"encryption\" to \"preferred\" on it first";
const COPIED_KEY: &str = "its WireGuard key is also this node's: delete wireguard.key in its \"state_dir\", and restart its daemon";

/// The complete desired state. Objects of ours that are not part of it are deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Desired {
    /// The VXLAN devices that are possible with this node's underlay addresses, in the order of [`DEVICES`].
    pub devices: Vec<Device>,
    /// Nexthop objects by id.
    pub nexthops: BTreeMap<u32, PeerNexthop>,
    /// The peers of the WireGuard devices, by name.
    pub tunnel_peers: BTreeMap<String, TunnelPeer>,
    /// Routes by destination: the pod CIDRs of peers, and transit addresses.
    pub routes: BTreeMap<IpNetwork, PeerRoute>,
    /// Whether routes of `previous_devices` to the same destinations have precedence.
    pub appends_routes: bool,
    /// The nftables table.
    pub firewall: Firewall,
    /// How each peer is reached, by name.
    pub peers: Peers,
    /// Whether two nexthops had the same id, so that one of them got the next free id.
    has_id_collision: bool,
}

/// A VXLAN device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Device {
    /// Interface name.
    pub name: &'static str,
    /// Attributes that can only be set when the device is created.
    pub info: VxlanInfo,
    /// MAC address.
    pub mac: Mac,
    /// MTU in bytes.
    pub mtu: u32,
    /// The first address of each of this node's pod CIDRs.
    pub addresses: BTreeSet<IpNetwork>,
    /// FDB entries: the VTEP MAC address of a peer and its underlay address.
    pub fdb: BTreeMap<Mac, IpAddr>,
    /// The UDP port of the peers, unless it is that of the device.
    pub peer_port: Option<u16>,
    /// Permanent neighbours: the gateway address of a peer and its VTEP MAC address.
    pub neighbours: BTreeMap<IpAddr, Mac>,
}

/// A nexthop object that leads to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerNexthop {
    /// The gateway.
    pub gateway: IpAddr,
    /// The outgoing interface.
    pub interface: Interface,
}

/// The outgoing interface of a nexthop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interface {
    /// The uplink.
    Uplink,
    /// The VXLAN device with this number.
    Vxlan(usize),
    /// The WireGuard device with this number.
    Tunnel(usize),
}

/// A route to a pod CIDR of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerRoute {
    /// The id of the nexthop object.
    pub nexthop: u32,
    /// The size in bytes of the largest packet for this destination, if it is less than the MTU of the outgoing interface.
    pub mtu: Option<u32>,
}

/// Computes the desired state for `view` on the node `own`. Other nodes with the name of this node are ignored.
pub fn plan(view: &View, own: &Node, underlay: &Underlay, config: &Config) -> Desired {
    let mut desired = Desired {
        devices: (0..underlay.endpoints.len().min(DEVICES.len()))
            .map(|number| device(number, own, underlay, config))
            .collect(),
        nexthops: BTreeMap::new(),
        tunnel_peers: BTreeMap::new(),
        routes: BTreeMap::new(),
        appends_routes: !config.previous_devices.is_empty(),
        firewall: Firewall::new(own, underlay, config),
        peers: BTreeMap::new(),
        has_id_collision: false,
    };
    let peers = view.nodes().filter(|node| node.name != own.name);
    desired.peers = peers
        .map(|peer| {
            (
                peer.name.as_str().into(),
                desired.add(peer, own, underlay, config).into(),
            )
        })
        .collect();
    for (name, reason) in view.conflicts() {
        let paths = desired.peers.entry(name.into()).or_default();
        Arc::make_mut(paths).problem = Some(reason.to_string());
    }
    desired
}

fn device(number: usize, own: &Node, underlay: &Underlay, config: &Config) -> Device {
    let first_address = |cidr: &IpNetwork| {
        let prefix = if cidr.is_ipv4() { 32 } else { 128 };
        IpNetwork::new(cidr.network(), prefix).ok()
    };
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
            .filter_map(first_address)
            .collect(),
        fdb: BTreeMap::new(),
        peer_port: Some(config.vxlan_port).filter(|port| *port != underlay.vxlan_port),
        neighbours: BTreeMap::new(),
    }
}

impl Desired {
    /// Whether this VXLAN device has to exist.
    pub fn needs_device(&self, number: usize) -> bool {
        let device = self.devices.get(number);
        device.is_some_and(|device| number == 0 || !device.fdb.is_empty())
    }

    fn add(&mut self, peer: &Node, own: &Node, underlay: &Underlay, config: &Config) -> PeerPaths {
        let (vtep, other_endpoint) = underlay.vteps(peer);
        let mut paths = PeerPaths {
            paths: Vec::with_capacity(peer.pod_cidrs.len()),
            endpoint: vtep.map(|vtep| vtep.address),
            other_endpoint,
            ..PeerPaths::default()
        };
        let mut endpoints = peer.endpoints.iter();
        if let Some(ip) = endpoints.find(|ip| underlay.endpoints.contains(ip)) {
            paths.fail(format!(
                "its underlay address {ip} is also this node's: give each node its own address"
            ));
            return paths;
        }
        if config.encryption == Encryption::Required && peer.tunnel_keys.is_none() {
            // A new Node of Kubernetes has neither until its daemon has started.
            if !peer.pod_cidrs.is_empty() {
                paths.fail(MISSING_KEY.to_owned());
            }
            return paths;
        }
        let tunnels = underlay.tunnels.as_deref().zip(peer.tunnel_keys);
        // The kernel ignores such a peer, so that each pass would add it again.
        if let Some((state, theirs)) = tunnels
            && theirs.keys.iter().any(|key| state.own.keys.contains(key))
        {
            paths.fail(COPIED_KEY.to_owned());
            return paths;
        }
        self.firewall.accept(&peer.endpoints);
        let tunnels = tunnels
            .and_then(|(state, keys)| Some((state, state.peer(&peer.name, keys, paths.endpoint)?)));
        if let Some((state, peer)) = &tunnels {
            let is_usable = |device: &usize| {
                config.encryption == Encryption::Required
                    || state.is_established(*device, &peer.keys)
            };
            let device = state.device(peer.pair, peer).filter(is_usable);
            paths.tunnel = device.map(|device| (device, *key_of(device, &peer.keys)));
            paths.relay = peer
                .relay
                .filter(|_| peer.pair == RELAYED)
                .map(|(relay, _)| relay);
        }
        let tunnel = paths.tunnel.map(|(device, _)| device);
        let mut allowed_ips = BTreeSet::new();
        let mut endpoints = peer.endpoints.iter();
        paths.is_filtered = config.routing == Routing::Auto
            && endpoints.any(|ip| underlay.findings.filtered.contains(ip));
        for cidr in &peer.pod_cidrs {
            if let Some(ip) = underlay.endpoints.iter().find(|ip| cidr.contains(**ip)) {
                paths.fail(format!(
                    "its pod CIDR {cidr} contains this node's underlay address {ip}"
                ));
                continue;
            }
            if let Some(own) = own.pod_cidrs.iter().find(|own| overlap(**own, *cidr)) {
                paths.fail(format!(
                    "its pod CIDR {cidr} overlaps this node's own {own}"
                ));
                continue;
            }
            allowed_ips.insert(*cidr);
            let mut endpoints = peer.endpoints.iter().copied();
            let endpoint = endpoints.find(|ip| ip.is_ipv4() == cidr.is_ipv4());
            let is_clear = config.encryption != Encryption::Required;
            let gateway = endpoint
                .filter(|ip| is_clear && !underlay.findings.translated.contains(ip))
                .and_then(|ip| match config.routing {
                    Routing::Vxlan => None,
                    Routing::Native => underlay.gateway_to(ip),
                    Routing::Auto => {
                        let is_usable =
                            !paths.is_filtered && !underlay.findings.unreachable.contains(&ip);
                        let is_on_link = underlay.is_on_link(ip);
                        if is_on_link && !is_usable {
                            self.firewall.detoured.insert(*cidr);
                        }
                        (is_on_link && is_usable).then_some(ip)
                    }
                });
            let has_ipv6 = tunnels.as_ref().is_some_and(|(state, _)| state.has_ipv6);
            let nexthop = match (tunnel, gateway, vtep) {
                (Some(_), ..) if cidr.is_ipv6() && !has_ipv6 => {
                    paths.fail(format!(
                        "its pod CIDR {cidr} requires IPv6, which {TUNNEL} does not have: enable it by sysctl, and use an underlay with an MTU of 1360 or more"
                    ));
                    continue;
                }
                (Some(number), ..) => PeerNexthop {
                    // WireGuard selects the peer by the destination. The gateway only has to be of the right address family.
                    gateway: if has_ipv6 {
                        vtep_gateway(peer.vtep_mac.into()).into()
                    } else {
                        cidr.network()
                    },
                    interface: Interface::Tunnel(number),
                },
                (None, Some(gateway), _) => PeerNexthop {
                    gateway,
                    interface: Interface::Uplink,
                },
                (None, None, _) if config.routing == Routing::Native => {
                    let family = if cidr.is_ipv4() { "IPv4" } else { "IPv6" };
                    paths.fail(format!(
                        "\"routing\" is \"native\", but there is no route through {} to an {family} address of it, which {cidr} requires",
                        underlay.name
                    ));
                    continue;
                }
                (None, None, Some(vtep)) if cidr.is_ipv6() && !underlay.has_ipv6(vtep.device) => {
                    paths.fail(format!(
                        "its pod CIDR {cidr} requires IPv6, which {} does not have: enable it by sysctl, and use an underlay with an MTU of 1350 or more",
                        DEVICES[vtep.device]
                    ));
                    continue;
                }
                (None, None, Some(vtep)) => {
                    let mac = Mac::from(peer.vtep_mac);
                    let gateway = if underlay.has_ipv6(vtep.device) {
                        IpAddr::from(vtep_gateway(mac))
                    } else {
                        cidr.network()
                    };
                    self.vxlan_nexthop(mac, gateway, vtep)
                }
                (None, None, None) => {
                    paths.fail(missing_family(&underlay.endpoints));
                    continue;
                }
            };
            let id = self.add_nexthop(&peer.name, nexthop.path(), nexthop);
            let overlay_mtu = underlay.overlay_mtu();
            let (path, mtu) = match nexthop.interface {
                // The interfaces of pods have the MTU of the overlay. With br_netfilter, this node joins fragments, and would
                // forward them as one packet that fits the uplink, but not the interface of the destination.
                Interface::Uplink => {
                    let path_mtu = endpoint.and_then(|endpoint| underlay.path_mtu(endpoint));
                    let mtu = path_mtu.map_or(overlay_mtu, |mtu| mtu.min(overlay_mtu));
                    let path = if endpoint == Some(nexthop.gateway) {
                        Path::Direct
                    } else {
                        Path::Native
                    };
                    (path, Some(mtu))
                }
                Interface::Tunnel(RELAYED..) => (Path::Wireguard, Some(underlay.relayed_mtu())),
                Interface::Tunnel(_) => {
                    let mtu = tunnels
                        .as_ref()
                        .and_then(|(_, peer)| underlay.tunnel_path_mtu(peer.dialed()?));
                    (Path::Wireguard, mtu)
                }
                Interface::Vxlan(_) => {
                    let mtu = vtep.and_then(|vtep| underlay.overlay_path_mtu(vtep.address));
                    (Path::Vxlan, mtu)
                }
            };
            let full = mtu.unwrap_or_else(|| match nexthop.interface {
                Interface::Uplink | Interface::Tunnel(_) => overlay_mtu,
                Interface::Vxlan(device) => overlay_mtu.min(underlay.device_mtu(device)),
            });
            let measured = underlay.findings.route_mtu(&peer.name, cidr);
            let mtu = measured.filter(|measured| *measured < full).or(mtu);
            self.routes.insert(*cidr, PeerRoute { nexthop: id, mtu });
            paths.paths.push((*cidr, path));
            paths.mtu = paths.mtu.min(Some(full)).or(Some(full));
        }
        if let Some((state, mut tunnel_peer)) = tunnels {
            tunnel_peer.pod_cidrs = allowed_ips;
            let mtu = underlay.findings.transit_mtu(&peer.name);
            // The MTU of a relayed peer says nothing about its direct path.
            let mtu = mtu.filter(|_| tunnel_peer.pair == DIRECT);
            self.add_transit_routes(peer, &tunnel_peer, state, mtu);
            self.tunnel_peers.insert(peer.name.clone(), tunnel_peer);
        }
        paths.paths.sort_by_key(|(cidr, _)| *cidr);
        paths
    }

    fn add_transit_routes(
        &mut self,
        node: &Node,
        peer: &TunnelPeer,
        state: &TunnelState,
        mtu: Option<u32>,
    ) {
        if let Some(device) = state
            .device(DIRECT, peer)
            .filter(|_| !peer.transit_ips.is_empty())
        {
            let nexthop = PeerNexthop {
                gateway: vtep_gateway(node.vtep_mac.into()).into(),
                interface: Interface::Tunnel(device),
            };
            let route = PeerRoute {
                nexthop: self.add_nexthop(&node.name, "transit", nexthop),
                mtu,
            };
            self.routes
                .extend(peer.transit_ips.iter().map(|range| (*range, route)));
        }
    }

    fn vxlan_nexthop(&mut self, mac: Mac, gateway: IpAddr, vtep: Vtep) -> PeerNexthop {
        let device = &mut self.devices[vtep.device];
        device.fdb.insert(mac, vtep.address);
        device.neighbours.insert(gateway, mac);
        PeerNexthop {
            gateway,
            interface: Interface::Vxlan(vtep.device),
        }
    }

    /// Returns the id: a hash of the peer's name and the path, or the next free id if that one is taken.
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

impl PeerNexthop {
    /// A part of the id. It does not depend on the device: replacing the nexthop moves all routes to another one at once.
    fn path(self) -> &'static str {
        match (self.interface, self.gateway) {
            (Interface::Vxlan(_) | Interface::Tunnel(_), _) => "vxlan",
            (Interface::Uplink, IpAddr::V4(_)) => "direct4",
            (Interface::Uplink, IpAddr::V6(_)) => "direct6",
        }
    }
}

/// Why there is no path to a peer whose address families differ from those of this node.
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
