//! This node's connection to the underlay: the uplink, its addresses, and the destinations behind
//! it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use base::IpFamily;
use ipnetwork::IpNetwork;
use netlink::sysctl::Tree;
use netlink::{Handle, RouteFilter};
use node_api::config::{Config, MembershipKind, Routing};
use node_api::names::{DEVICES, PROTOCOL, TUNNEL};
use node_api::trust::{AddressPair, EncryptionCause, Trust};
use node_api::{KnownAddresses, Node, Problem};
use tracing::debug;

use super::exits::Exits;
use super::plain_links::PlainLinks;
use super::wireguard::handovers::Handovers;
use super::wireguard::state::TunnelState;
use super::{foreign_routes, uplink};
use crate::membership::sites::NodesBehindNat;
use crate::system::vpn::Vpn;

/// The uplink.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Underlay {
    /// Interface index.
    pub index: u32,
    pub name: String,
    pub mtu: u32,
    /// The addresses that peers can reach: at most one of each family, IPv4 first.
    pub endpoints: Vec<IpAddr>,
    /// `None` unless the interface belongs to a VPN.
    pub vpn: Option<Vpn>,
    /// The destinations that any VPN of the host has a route to.
    pub vpn_routes: Vec<IpNetwork>,
    pub plain_links: Arc<PlainLinks>,
    /// The destinations for which a route through one of the `previous_devices` precedes ours.
    pub previous_routes: BTreeSet<IpNetwork>,
    /// The interfaces that lead out of the cluster, including the uplink.
    pub exits: Exits,
    /// The routes through this interface.
    pub routes: Vec<UplinkRoute>,
    /// The UDP port that the VXLAN devices listen on. Differs from the configured port while
    /// another process holds that port.
    pub vxlan_port: u16,
    /// Whether packets to peers can be encapsulated.
    pub uses_vxlan: bool,
    /// Whether IPv6 is enabled on each VXLAN device.
    pub is_ipv6_enabled: [bool; 2],
    pub findings: Arc<ProbeFindings>,
    pub trust: Trust,
    /// The state of the WireGuard devices; `None` if the node has no tunnels.
    pub tunnels: Option<Arc<TunnelState>>,
    pub handovers: Arc<Handovers>,
}

/// Peer underlay addresses that need special handling.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProbeFindings {
    /// Addresses on our layer 2 segment that don't receive packets with pod addresses.
    pub filtered: BTreeSet<IpAddr>,
    /// Addresses that do not respond, while the other address of the same peer does.
    pub unreachable: BTreeSet<IpAddr>,
    /// The peers' IPv6 addresses that the previous daemon used in place of IPv4. An address is
    /// removed from this set once the probe table has taken over its peer.
    pub inherited_fallbacks: BTreeSet<IpAddr>,
    /// Addresses of NAT routers, which don't forward packets with pod addresses. Supplied by the
    /// membership source.
    pub translated: BTreeSet<IpAddr>,
    /// Supplied by the membership source, too.
    pub behind_nat: Arc<NodesBehindNat>,
    /// The measured path MTU for pod packets, in bytes, by peer name. Only present if it is lower
    /// than the uplink suggests.
    pub path_mtus: BTreeMap<String, u32>,
}

impl ProbeFindings {
    /// The measured MTU for the route to one of a peer's pod CIDRs.
    pub fn route_mtu(&self, peer: &str, cidr: &IpNetwork) -> Option<u32> {
        Some(min_route_mtu(cidr).max(*self.path_mtus.get(peer)?))
    }

    /// The MTU for routes to the transit addresses behind a peer, if its path is too small for
    /// relayed packets of size [`MIN_IPV6_MTU`]. The kernel then fragments them inside the tunnel,
    /// where routers can't drop the fragments.
    pub fn transit_mtu(&self, peer: &str) -> Option<u32> {
        let needed = MIN_IPV6_MTU + tunnel_overhead(gossip::transit::PREFIX.ip());
        self.route_mtu(peer, &gossip::transit::PREFIX)
            .filter(|mtu| *mtu < needed)
    }
}

/// The lowest MTU in bytes that a route to this range may have.
pub fn min_route_mtu(cidr: &IpNetwork) -> u32 {
    IpFamily::of(cidr.ip()).choose(MIN_IPV4_MTU, MIN_IPV6_MTU)
}

/// The underlay address of a peer that VXLAN uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vtep {
    /// The number of the VXLAN device.
    pub device: usize,
    pub address: IpAddr,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UplinkRoute {
    pub dst: IpNetwork,
    /// Whether the destination is in the layer 2 segment of the uplink. False for a tunnel without
    /// layer 2, such as WireGuard.
    pub is_on_link: bool,
    /// The next-hop router. `None` if there is none, or if its address is in the other family.
    pub gateway: Option<IpAddr>,
    /// The path MTU in bytes, if the route has one.
    pub mtu: Option<u32>,
}

/// Overhead of VXLAN in bytes: outer IP header, UDP, VXLAN, inner Ethernet (RFC 7348, section 5).
const VXLAN_OVERHEAD_V4: u32 = 20 + 8 + 8 + 14;
const VXLAN_OVERHEAD_V6: u32 = 40 + 8 + 8 + 14;
/// RFC 8200, section 5.
pub const MIN_IPV6_MTU: u32 = 1280;
/// RFC 791, section 3.1. Linux ignores ICMP messages that report much less.
const MIN_IPV4_MTU: u32 = 576;

impl Underlay {
    /// Finds the uplink that the VXLAN devices use. If there are none, picks the uplink that a
    /// daemon would choose without a membership source.
    ///
    /// # Errors
    /// If there is no such interface, or if it has no usable address.
    pub fn find(handle: &mut Handle, config: &Config) -> Result<Self, Problem> {
        let current = KnownAddresses::new(uplink::current_endpoints(handle)?);
        Self::select(handle, config, &current)
    }

    /// Chooses the uplink as [`uplink`] describes, and reads its properties. The VXLAN port, the
    /// findings, the tunnel state, the handovers and the plain links are left at their defaults.
    /// The reconciler fills them in before it computes a plan.
    pub(super) fn select(
        handle: &mut Handle,
        config: &Config,
        known: &KnownAddresses,
    ) -> Result<Self, Problem> {
        let (link, endpoints) = uplink::select(handle, config, known)?;
        let through_uplink = RouteFilter {
            dev: Some(link.index),
            ..RouteFilter::MAIN
        };
        let routes = handle
            .routes(through_uplink)?
            .into_iter()
            // Skip the overlay's own direct routes: they use the uplink, but don't describe the
            // underlay.
            .filter(|route| route.nexthop_id.is_none() && route.protocol != Some(PROTOCOL))
            .map(|route| UplinkRoute {
                dst: route.dst,
                // A default route without a gateway doesn't describe a segment, and a link without
                // a MAC address isn't on one.
                is_on_link: route.gw.is_none() && route.dst.prefix() > 0 && link.mac.is_some(),
                gateway: route.gateway_of_own_family(),
                mtu: route.mtu,
            })
            .collect();
        let vpn = Vpn::of(handle, &link)?;
        let vpn_ranges = vpn.as_ref().map(Vpn::ranges).unwrap_or_default();
        let mut trust = Trust::new(config, &endpoints, &vpn_ranges);
        if known.is_hidden {
            trust
                .exposure
                .get_or_insert(EncryptionCause::OwnNodeIsHidden);
        }
        Ok(Self {
            trust,
            handovers: Arc::default(),
            vpn,
            vpn_routes: foreign_routes::through_vpns(handle, config)?,
            plain_links: Arc::default(),
            previous_routes: foreign_routes::through_previous_devices(handle, config)?,
            exits: Exits::read(handle, config, &link.name)?,
            index: link.index,
            name: link.name,
            mtu: link.mtu,
            endpoints,
            routes,
            vxlan_port: config.vxlan_port,
            uses_vxlan: config.routing != Routing::Native,
            is_ipv6_enabled: DEVICES.map(|device| is_ipv6_enabled(config, device)),
            findings: Arc::default(),
            tunnels: None,
        })
    }

    /// The pod MTU in bytes. A node that encrypts to all peers uses the MTU of the WireGuard
    /// devices. Any other node uses the higher MTU of its first VXLAN device, or the uplink's MTU
    /// if it has no VXLAN. Such a node keeps its pod MTU even when it gains an encrypted peer.
    pub fn overlay_mtu(&self) -> u32 {
        if self.tunnels.is_some() && !self.trust.is_trusting() {
            self.tunnel_mtu()
        } else if self.uses_vxlan {
            self.device_mtu(0)
        } else {
            self.mtu
        }
    }

    /// Returns a problem if `cidrs` includes an IPv6 range and the pod MTU `left` is too small for
    /// IPv6. The kernel disables IPv6 on such interfaces, so no pod could start.
    pub fn small_mtu(
        &self,
        left: u32,
        cidrs: &[IpNetwork],
        membership: MembershipKind,
    ) -> Option<Problem> {
        let range = cidrs.iter().find(|cidr| cidr.is_ipv6())?;
        if left >= MIN_IPV6_MTU {
            return None;
        }
        let cause = format!(
            "its MTU of {} leaves {left} bytes for containers, but the IPv6 range {range} needs {MIN_IPV6_MTU}, so no container can start",
            self.mtu
        );
        let without_ipv6 = match membership {
            MembershipKind::Gossip => {
                "create the cluster with only an IPv4 range, as by `heddle init --cidr 10.32.0.0/12`"
            }
            _ => "give the nodes only IPv4 subnets",
        };
        let remedy = format!(
            "raise that MTU to {}, or {without_ipv6}",
            self.mtu + MIN_IPV6_MTU - left
        );
        Some(Problem::new(format!("underlay {}", self.name), cause).with_remedy(remedy))
    }

    /// Whether the tunnels have transit addresses.
    pub fn has_transit(&self) -> bool {
        self.tunnels.as_ref().is_some_and(|it| it.transit.is_some())
    }

    /// The MTU of the WireGuard devices in bytes.
    pub fn tunnel_mtu(&self) -> u32 {
        let overhead = self.endpoints.first().map(|own| tunnel_overhead(*own));
        self.mtu.saturating_sub(overhead.unwrap_or_default())
    }

    /// The MTU, in bytes, of the WireGuard devices that carry relayed packets. These packets are
    /// encrypted twice. If that leaves too little room for IPv6, the kernel fragments them between
    /// the two layers.
    pub fn relayed_mtu(&self) -> u32 {
        let overhead = tunnel_overhead(gossip::transit::PREFIX.ip());
        self.tunnel_mtu().saturating_sub(overhead).max(MIN_IPV6_MTU)
    }

    /// The path MTU in bytes inside WireGuard to the peer at `ip`, if it is lower than
    /// [`Self::tunnel_mtu`].
    pub fn tunnel_path_mtu(&self, ip: IpAddr) -> Option<u32> {
        let mtu = self
            .path_mtu(ip)
            .unwrap_or(self.mtu)
            .saturating_sub(tunnel_overhead(ip));
        (mtu < self.tunnel_mtu()).then_some(mtu)
    }

    /// The MTU of a VXLAN device in bytes.
    pub fn device_mtu(&self, device: usize) -> u32 {
        let overhead = self.endpoints.get(device).map(|own| vxlan_overhead(*own));
        self.mtu.saturating_sub(overhead.unwrap_or_default())
    }

    /// Whether a VXLAN device can have IPv6 addresses.
    pub fn has_ipv6(&self, device: usize) -> bool {
        self.is_ipv6_enabled.get(device) == Some(&true) && self.device_mtu(device) >= MIN_IPV6_MTU
    }

    /// Whether the WireGuard device for direct packets can have IPv6 addresses.
    pub fn tunnels_have_ipv6(&self, config: &Config) -> bool {
        self.tunnel_mtu() >= MIN_IPV6_MTU && is_ipv6_enabled(config, TUNNEL)
    }

    /// Returns this node's and the peer's underlay address for packets sent to `vtep`.
    pub fn addresses_for(&self, vtep: Vtep) -> AddressPair {
        AddressPair {
            own: self.endpoints[vtep.device],
            peer: vtep.address,
        }
    }

    /// Returns the peer's underlay address to use for VXLAN, plus its other address if both nodes
    /// are dual-stack. Both nodes prefer IPv4, so they pick the same family.
    pub fn vteps(&self, peer: &Node) -> (Option<Vtep>, Option<IpAddr>) {
        let vtep = |device: usize| {
            let own = self.endpoints.get(device)?;
            let mut addresses = peer.endpoints.iter();
            let address = *addresses.find(|ip| ip.is_ipv4() == own.is_ipv4())?;
            Some(Vtep { device, address })
        };
        match (vtep(0), vtep(1)) {
            (Some(first), Some(second)) => {
                if self.findings.unreachable.contains(&first.address)
                    || self.findings.inherited_fallbacks.contains(&second.address)
                {
                    (Some(second), Some(first.address))
                } else {
                    (Some(first), Some(second.address))
                }
            }
            (first, second) => (first.or(second), None),
        }
    }

    /// The path MTU in bytes to `ip`, if it is lower than the uplink's MTU.
    pub fn path_mtu(&self, ip: IpAddr) -> Option<u32> {
        let mtu = self.route_to(ip).and_then(|route| route.mtu);
        mtu.filter(|mtu| *mtu < self.mtu)
    }

    /// The path MTU in bytes inside VXLAN to the peer at `ip`, if it is lower than
    /// [`Self::device_mtu`].
    pub fn overlay_path_mtu(&self, ip: IpAddr) -> Option<u32> {
        self.path_mtu(ip)
            .map(|mtu| mtu.saturating_sub(vxlan_overhead(ip)))
    }

    /// Whether an address is in the layer 2 segment of the uplink.
    pub fn is_on_link(&self, ip: IpAddr) -> bool {
        self.route_to(ip).is_some_and(|route| route.is_on_link)
    }

    /// Returns the next hop for `ip`, which is either a router or `ip` itself, or `None` if there
    /// is no route.
    pub fn gateway_to(&self, ip: IpAddr) -> Option<IpAddr> {
        let route = self.route_to(ip)?;
        route.gateway.or_else(|| route.is_on_link.then_some(ip))
    }

    /// The most specific route through the uplink that covers an address.
    fn route_to(&self, ip: IpAddr) -> Option<&UplinkRoute> {
        let matching = self.routes.iter().filter(|route| route.dst.contains(ip));
        matching.max_by_key(|route| route.dst.prefix())
    }
}

fn vxlan_overhead(outer: IpAddr) -> u32 {
    IpFamily::of(outer).choose(VXLAN_OVERHEAD_V4, VXLAN_OVERHEAD_V6)
}

/// WireGuard's overhead in bytes: outer IP header, UDP header, WireGuard header and authentication
/// tag.
fn tunnel_overhead(outer: IpAddr) -> u32 {
    match outer {
        IpAddr::V4(_) => 20 + 8 + 16 + 16,
        IpAddr::V6(_) => 40 + 8 + 16 + 16,
    }
}

/// Whether IPv6 is enabled on `device`. Falls back to the default for new interfaces if the device
/// doesn't exist. Returns false if the kernel lacks IPv6.
fn is_ipv6_enabled(config: &Config, device: &str) -> bool {
    let tree = Tree::new(&config.sysctl_dir);
    for name in [device, "default"] {
        match tree.get(&format!("net/ipv6/conf/{name}/disable_ipv6")) {
            Ok(value) => return value == "0",
            Err(error) if error.is_not_found() => {}
            // A temporary error, such as too many open files, must not change all gateways.
            Err(error) => {
                debug!(%error, device, "cannot read whether IPv6 is enabled");
                return true;
            }
        }
    }
    false
}
