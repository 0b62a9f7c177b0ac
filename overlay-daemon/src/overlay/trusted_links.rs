//! Ties the trust in a peer to the link on which it was earned. An address only makes a peer
//! eligible for plain packets: the same address may belong to a stranger on another link. Two rules
//! cover the ways in which the link changes.
//!
//! - An address that is routed through a VPN is *pinned* to that VPN. If the VPN's route vanishes,
//!   the address has no plain path until another route replaces it, that is, one that is at least as
//!   specific. Ordinary links pin nothing, so that they can fail over to each other.
//! - With gossip, a node whose own address changes has *moved*. It has no plain path outside its
//!   VPNs until a peer answers a signed ping at a trusted address.
//!
//! Such an answer also shows that an address is reachable without its VPN, and releases its pin. A
//! laptop can thus return to the LAN that its VPN leads to. Other sources have no such answers. There,
//! a peer that worked until a VPN took over its route may return to the ordinary link.
//!
//! Nothing here does I/O: `worker::links` looks up the routes, and stores the state.

use std::collections::BTreeMap;
use std::net::IpAddr;

use base::{IpFamily, with_prefix};
use node_api::KnownAddresses;
use serde::{Deserialize, Serialize};

use super::plain_links::{Move, VpnLink};

/// A route with a shorter prefix is a default route. OpenVPN and others override that with two
/// routes of prefix length 1.
const MIN_PREFIX: u8 = 2;

/// What the node remembers across restarts and reboots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TrustedLinks {
    /// This node's addresses in the last trusted network. Empty before the first pass.
    endpoints: Vec<IpAddr>,
    /// The VPN that is the uplink, or was until it stopped.
    own_vpn: Option<OwnVpn>,
    pins: BTreeMap<IpAddr, Pin>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct OwnVpn {
    name: String,
    endpoints: Vec<IpAddr>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Pin {
    /// The peer that has the address.
    node: String,
    /// `None` if the peer has answered outside any VPN, so that it isn't assumed to be in
    /// [`TrustedLinks::own_vpn`].
    route: Option<VpnRoute>,
    /// Whether the pin ends with the VPN's route, because the peer has worked without it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_optional: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct VpnRoute {
    /// The link's name, which survives the link's recreation.
    vpn: String,
    /// The prefix length that another route needs in order to replace this one.
    prefix: u8,
}

/// The current uplink.
#[derive(Clone, Copy, Debug)]
pub struct OwnLink<'a> {
    pub name: &'a str,
    pub is_vpn: bool,
    /// Whether the setting `underlay` names this interface or its address.
    pub is_chosen: bool,
    pub endpoints: &'a [IpAddr],
    /// The addresses that the membership source lists for this node.
    pub listed: &'a KnownAddresses,
}

/// One underlay address of a peer, as it is reached now.
#[derive(Clone, Debug)]
pub struct PeerAddress<'a> {
    pub node: &'a str,
    pub address: IpAddr,
    /// `None` if the address is unreachable.
    pub route: Option<FoundRoute>,
    /// Whether the address is in the LAN of an ordinary uplink.
    pub is_in_lan: bool,
    /// Whether the peer has answered a ping there, which was sent since the address lost its path.
    pub has_answered: bool,
    /// Whether the peer has worked up to this pass, on whatever link it had.
    pub was_working: bool,
}

#[derive(Clone, Debug)]
pub struct FoundRoute {
    pub link: String,
    pub index: u32,
    pub is_vpn: bool,
    pub prefix: u8,
}

impl TrustedLinks {
    /// The state of a node that last had these addresses.
    pub fn at(endpoints: Vec<IpAddr>) -> Self {
        Self {
            endpoints,
            ..Self::default()
        }
    }

    /// Whether any address may be pinned, even without a route through a VPN.
    pub fn knows_vpn(&self) -> bool {
        self.own_vpn.is_some() || !self.pins.is_empty()
    }

    pub fn has_pin(&self, address: IpAddr) -> bool {
        self.pins.contains_key(&address)
    }

    /// Remembers an uplink that is a VPN. Forgets that VPN once the operator has taken the node out
    /// of it, as opposed to the daemon falling back to another uplink.
    pub fn follow_uplink(&mut self, uplink: OwnLink) {
        if uplink.is_vpn {
            self.own_vpn = Some(OwnVpn {
                name: uplink.name.to_owned(),
                endpoints: uplink.endpoints.to_vec(),
            });
            return;
        }
        let has_left = |vpn: &mut OwnVpn| {
            let is_listed = uplink.listed.iter().any(|ip| vpn.endpoints.contains(&ip));
            uplink.is_chosen || (!uplink.listed.is_empty() && !is_listed)
        };
        if let Some(left) = self.own_vpn.take_if(has_left) {
            self.pins
                .retain(|_, pin| pin.route.as_ref().is_some_and(|it| it.vpn != left.name));
        }
    }

    /// Returns the move if the node has a new address at which no peer has answered yet.
    ///
    /// Only the first address counts, because providers change IPv6 prefixes daily. A missing
    /// family is remembered, because the families come up one after the other at boot.
    pub fn follow_address(&mut self, uplink: OwnLink, has_answer: bool) -> Option<Move> {
        let first = *uplink.endpoints.first()?;
        if !self.endpoints.is_empty() && !self.endpoints.contains(&first) {
            if !has_answer {
                return Some(Move {
                    to: first,
                    is_in_vpn: uplink.is_vpn,
                });
            }
            self.endpoints.clear();
            self.own_vpn.take_if(|_| !uplink.is_vpn);
        }
        for &own in uplink.endpoints {
            let mut stored = self.endpoints.iter_mut();
            match stored.find(|ip| ip.is_ipv4() == own.is_ipv4()) {
                Some(stored) => *stored = own,
                None => self.endpoints.push(own),
            }
        }
        None
    }

    /// Updates the pin of a peer's address. Returns the VPN that its packets must use, if any.
    pub fn follow_peer(&mut self, peer: PeerAddress, uplink: OwnLink) -> Option<VpnLink> {
        let stored = self.pins.get(&peer.address).map(|pin| pin.route.clone());
        let pinned = stored.clone().flatten();
        let expected = stored.unwrap_or_else(|| self.assumed_route(peer.address));
        let is_optional = match self.pins.get(&peer.address) {
            Some(pin) => pin.is_optional,
            None => peer.was_working && self.own_vpn.is_none(),
        };
        let pin = |route: Option<VpnRoute>| Pin {
            node: peer.node.to_owned(),
            route,
            is_optional,
        };

        let is_new_pin = |found: &FoundRoute| {
            let is_same_vpn = expected.as_ref().is_some_and(|it| it.vpn == found.link);
            let is_specific = match &pinned {
                Some(pinned) => found.prefix >= pinned.prefix,
                None => found.prefix >= MIN_PREFIX && !peer.is_in_lan,
            };
            let is_backup = peer.has_answered && found.prefix >= MIN_PREFIX;
            found.is_vpn && (is_same_vpn || found.link == uplink.name || is_specific || is_backup)
        };
        if let Some(found) = peer.route.clone().filter(is_new_pin) {
            let prefix = match expected {
                Some(expected) if found.prefix < MIN_PREFIX => expected.prefix,
                _ => found.prefix.max(MIN_PREFIX),
            };
            let vpn = found.link.clone();
            self.pins
                .insert(peer.address, pin(Some(VpnRoute { vpn, prefix })));
            return Some(VpnLink {
                name: found.link,
                index: Some(found.index),
            });
        }

        let expected = expected?;
        let found = peer.route.as_ref();
        if is_optional || found.is_some_and(|found| found.prefix >= expected.prefix) {
            self.pins.remove(&peer.address);
            return None;
        }
        // A node that is still in its VPN keeps to it, even if a LAN leads to the peer as well.
        if peer.has_answered && (pinned.is_none() || !uplink.is_vpn) {
            self.pins.insert(peer.address, pin(None));
            return None;
        }
        Some(VpnLink {
            name: expected.vpn,
            index: None,
        })
    }

    /// Forgets the pins for which `is_current` returns false, given the node's name and the address.
    pub fn retain_pins(&mut self, is_current: impl Fn(&str, IpAddr) -> bool) {
        self.pins
            .retain(|address, pin| is_current(&pin.node, *address));
    }

    /// A peer that appears while the node's own VPN is down is assumed to be in that VPN. A route
    /// contradicts that if it singles the peer out, that is, doesn't cover this node's address too.
    fn assumed_route(&self, peer: IpAddr) -> Option<VpnRoute> {
        let vpn = self.own_vpn.as_ref()?;
        let family = IpFamily::of(peer);
        let own = vpn
            .endpoints
            .iter()
            .find(|ip| IpFamily::of(**ip) == family)?;
        let mut prefixes = MIN_PREFIX..=family.bits();
        Some(VpnRoute {
            vpn: vpn.name.clone(),
            prefix: prefixes.find(|prefix| !with_prefix(*own, *prefix).contains(peer))?,
        })
    }
}

#[cfg(test)]
mod tests;
