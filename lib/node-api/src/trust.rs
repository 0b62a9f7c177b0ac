//! Decides whether the traffic between two nodes may be *plain*, that is, unencrypted.
//!
//! A node is *trusting* if its settings and its own address allow any plain traffic. Otherwise the
//! node is *exposed*, and must encrypt the traffic to all peers. Each node publishes whether it is
//! trusting, so that two nodes reach the same decision about the traffic between them.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use base::with_prefix;
use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use crate::Node;
use crate::config::{Config, ExposingSetting, Routing};

/// The private ranges of RFC 1918 and RFC 4193. The carrier-grade NAT range 100.64.0.0/10 is left
/// out, because a provider shares it among its customers.
const PRIVATE_RANGES: [(IpAddr, u8); 4] = [
    (IpAddr::V4(Ipv4Addr::new(10, 0, 0, 0)), 8),
    (IpAddr::V4(Ipv4Addr::new(172, 16, 0, 0)), 12),
    (IpAddr::V4(Ipv4Addr::new(192, 168, 0, 0)), 16),
    (IpAddr::V6(Ipv6Addr::new(0xfc00, 0, 0, 0, 0, 0, 0, 0)), 7),
];
const ALL_ADDRESSES: [(IpAddr, u8); 2] = [
    (IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0),
    (IpAddr::V6(Ipv6Addr::UNSPECIFIED), 0),
];

/// Where one node may send plain packets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trust {
    /// The value of `trusted_networks`, or its default on this node.
    pub networks: Vec<IpNetwork>,
    /// Why this node is exposed; `None` if it is trusting.
    pub exposure: Option<EncryptionCause>,
}

/// The underlay addresses between which two nodes send their packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressPair {
    pub own: IpAddr,
    pub peer: IpAddr,
}

/// What decides whether the traffic to one peer may be plain.
#[derive(Clone, Copy, Debug)]
pub struct PeerPosition {
    /// `None` if the nodes have no address family in common. No plain packet can pass between such
    /// nodes, so their addresses are not checked.
    pub addresses: Option<AddressPair>,
    pub is_exposed: bool,
}

impl PeerPosition {
    /// A peer of which only the address is known, seen from a node with these `endpoints`.
    pub fn at(peer: IpAddr, endpoints: &[IpAddr]) -> Self {
        let own = endpoints.iter().find(|ip| ip.is_ipv4() == peer.is_ipv4());
        Self {
            addresses: own.map(|&own| AddressPair { own, peer }),
            is_exposed: false,
        }
    }
}

/// Why the traffic to a peer must be encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EncryptionCause {
    Setting(ExposingSetting),
    OwnAddress(IpAddr),
    PeerAddress(IpAddr),
    PeerIsExposed,
    OwnNodeIsHidden,
    PeerIsHidden,
}

impl Trust {
    /// Determines where this node may send plain packets. `endpoints` are the node's underlay
    /// addresses, IPv4 first. `vpn_ranges` is empty unless the uplink belongs to a VPN.
    pub fn new(config: &Config, endpoints: &[IpAddr], vpn_ranges: &[IpNetwork]) -> Self {
        let first = endpoints.first().copied();
        let networks = match &config.trusted_networks {
            Some(networks) => networks.clone(),
            None => default_networks(config, first, vpn_ranges),
        };
        let untrusted = first.filter(|ip| !is_in(&networks, *ip));
        let setting = config.exposing_setting().map(EncryptionCause::Setting);
        let exposure = setting.or(untrusted.map(EncryptionCause::OwnAddress));
        Self { networks, exposure }
    }

    /// The value for a node whose uplink is not known.
    pub fn of_settings(config: &Config) -> Self {
        Self::new(config, &[], &[])
    }

    /// The value for a node that may send plain packets to any address.
    pub fn everywhere() -> Self {
        Self {
            networks: ALL_ADDRESSES.map(network).into(),
            exposure: None,
        }
    }

    pub fn is_trusting(&self) -> bool {
        self.exposure.is_none()
    }

    pub fn covers(&self, ip: IpAddr) -> bool {
        is_in(&self.networks, ip)
    }

    /// Why a node with these `peers` needs WireGuard; `None` if all its traffic may be plain. The
    /// daemon and the commands that predict its decision all ask this function.
    pub fn tunnel_need(
        &self,
        peers: impl IntoIterator<Item = PeerPosition>,
    ) -> Option<EncryptionCause> {
        let cause = |peer: PeerPosition| {
            let path_cause = peer.addresses.and_then(|pair| self.path_cause(pair));
            path_cause.or(peer.is_exposed.then_some(EncryptionCause::PeerIsExposed))
        };
        self.exposure.or_else(|| peers.into_iter().find_map(cause))
    }

    /// Why the traffic to `peer` must be encrypted, or `None` if it may be plain. For `addresses`,
    /// see [`PeerPosition::addresses`].
    pub fn encryption_cause(
        &self,
        peer: &Node,
        addresses: Option<AddressPair>,
    ) -> Option<EncryptionCause> {
        // A peer without a WireGuard key does not count as exposed. It cannot encrypt, and may not
        // have published `is_trusting`.
        let is_exposed = !peer.is_trusting && peer.tunnel_keys.is_some();
        self.tunnel_need([PeerPosition {
            addresses,
            is_exposed,
        }])
    }

    /// Why the traffic between these addresses must be encrypted; `None` if both are in trusted
    /// networks.
    pub fn path_cause(&self, AddressPair { own, peer }: AddressPair) -> Option<EncryptionCause> {
        if self.covers(peer) {
            (!self.covers(own)).then_some(EncryptionCause::OwnAddress(own))
        } else {
            Some(EncryptionCause::PeerAddress(peer))
        }
    }
}

fn default_networks(
    config: &Config,
    first_address: Option<IpAddr>,
    vpn_ranges: &[IpNetwork],
) -> Vec<IpNetwork> {
    // Native routing means that the operator has set up the routers to carry pod traffic, so trust
    // all addresses.
    if config.routing == Routing::Native {
        return Trust::everywhere().networks;
    }
    let mut networks = Vec::from(PRIVATE_RANGES.map(network));
    // If a VPN uses non-private addresses, packets for the private ranges would travel outside the
    // VPN. Don't trust the private ranges in that case.
    if !vpn_ranges.is_empty() && first_address.is_some_and(|ip| !is_in(&networks, ip)) {
        networks.clear();
    }
    for range in vpn_ranges {
        if !is_in(&networks, range.ip()) {
            networks.push(*range);
        }
    }
    networks
}

fn network((address, prefix): (IpAddr, u8)) -> IpNetwork {
    with_prefix(address, prefix)
}

fn is_in(networks: &[IpNetwork], ip: IpAddr) -> bool {
    networks.iter().any(|network| network.contains(ip))
}

impl fmt::Display for EncryptionCause {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        const HIDDEN: &str =
            "is hidden: it has a private address, and the control plane a public one";
        const UNTRUSTED: &str = r#"is not in "trusted_networks""#;
        match self {
            Self::Setting(setting) => setting.fmt(f),
            Self::OwnAddress(ip) => write!(f, "this node's address {ip} {UNTRUSTED}"),
            Self::PeerAddress(ip) => write!(f, "the peer's address {ip} {UNTRUSTED}"),
            Self::OwnNodeIsHidden => write!(f, "this Node {HIDDEN}"),
            Self::PeerIsHidden => write!(f, "the peer {HIDDEN}"),
            Self::PeerIsExposed => f.write_str("the peer encrypts all its traffic"),
        }
    }
}

#[cfg(test)]
mod tests;
