//! The `[bgp]` table and its validation. The settings reference is generated from the fields' doc
//! comments.

mod address;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use feature_types::bgp::{Community, MAX_COMMUNITIES};
use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

pub use self::address::PeerAddress;
use super::Secret;
use super::validate::invalid;
use crate::Problem;

/// The maximum length of a password in bytes (`TCP_MD5SIG_MAXKEYLEN`).
const MAX_PASSWORD_LENGTH: usize = 80;
/// The restart time has 12 bits (RFC 4724, section 3).
const MAX_RESTART_SECONDS: u16 = 4095;
/// Shorter intervals would cause false alarms on a busy node.
const BFD_MILLISECONDS: std::ops::RangeInclusive<u32> = 50..=60_000;
/// Reserved (RFC 7607 and RFC 6793).
const RESERVED_ASNS: [u32; 2] = [0, 23456];

/// How the node announces its subnets to routers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Bgp {
    /// This node's AS number.
    pub asn: u32,
    /// The BGP identifier, unique in the AS. Default: the node's IPv4 address on the underlay.
    pub router_id: Option<Ipv4Addr>,
    /// `kubernetes`: LoadBalancer Service addresses are announced if they are in these ranges.
    #[serde(default)]
    pub services: Vec<IpNetwork>,
    /// `kubernetes`: a Service's `externalIPs` are announced if they are in these ranges.
    #[serde(default)]
    pub external_ips: Vec<IpNetwork>,
    /// `kubernetes`: whether Service addresses are withdrawn while the Node is cordoned.
    #[serde(default)]
    pub withdraw_if_cordoned: bool,
    /// `kubernetes`: whether Service addresses are announced even if the Node has the label
    /// `node.kubernetes.io/exclude-from-external-load-balancers`.
    #[serde(default)]
    pub announce_if_excluded: bool,
    /// The routers to peer with.
    pub peers: Vec<BgpPeer>,
}

/// A router.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BgpPeer {
    /// The router's address. A link-local address is assumed to be on the uplink, unless it
    /// specifies an interface: `fe80::1%eth1`.
    pub address: PeerAddress,
    /// The router's AS number. If it equals the node's AS number, the session is internal (iBGP).
    pub asn: u32,
    /// The names of the nodes that use this peer; `rack1-*` means all names that start with
    /// `rack1-`. Default: all nodes.
    #[serde(default)]
    pub nodes: Vec<String>,
    /// The node's AS number in this session, if it differs from `asn` in `[bgp]`.
    pub local_asn: Option<u32>,
    /// The password for TCP MD5 signatures (RFC 2385), up to 80 bytes.
    pub password: Option<Secret>,
    /// The local address of the session. Default: the source address of the route to the peer.
    pub source_address: Option<IpAddr>,
    /// Whether to accept only packets from a directly connected peer (RFC 5082). The peer must send
    /// them with a TTL of 255.
    #[serde(default)]
    pub ttl_security: bool,
    /// Whether the node waits for the peer to connect. The node still connects actively while the
    /// peer is keeping the routes from a lost session.
    #[serde(default)]
    pub passive: bool,
    /// Hold time: the session ends after this long without a message. At least 3, or 0 for no
    /// limit.
    #[serde(default = "default_hold_seconds")]
    pub hold_seconds: u16,
    /// Interval between BFD packets; the session ends after three are lost. Default: no BFD.
    pub bfd_milliseconds: Option<u32>,
    /// How long the peer keeps this node's routes while the daemon is down; at most 4095.
    #[serde(default = "default_restart_seconds")]
    pub restart_seconds: u16,
    /// Local preference of the announced routes, for internal (iBGP) sessions.
    #[serde(default = "default_local_preference")]
    pub local_preference: u32,
    /// Multi-exit discriminator of the announced routes.
    pub med: Option<u32>,
    /// Communities to attach to the announced routes; at most 64.
    #[serde(default)]
    pub communities: Vec<Community>,
}

fn default_hold_seconds() -> u16 {
    90
}

fn default_restart_seconds() -> u16 {
    120
}

fn default_local_preference() -> u32 {
    100
}

impl Bgp {
    pub fn peers_of(&self, node_name: &str) -> Vec<&BgpPeer> {
        let peers = self.peers.iter();
        peers.filter(|peer| peer.is_used_by(node_name)).collect()
    }

    /// Whether any Service addresses can be announced.
    pub fn has_services(&self) -> bool {
        !self.services.is_empty() || !self.external_ips.is_empty()
    }

    pub(super) fn validate(&self, node_name: &str) -> Result<(), Problem> {
        validate_asn("bgp.asn", self.asn)?;
        if self.router_id == Some(Ipv4Addr::UNSPECIFIED) {
            let remedy = "use an IPv4 address of this node";
            return Err(invalid("bgp.router_id", "0.0.0.0 is reserved", remedy));
        }
        if self.peers.is_empty() {
            let remedy = "add [[bgp.peers]] with \"address\" and \"asn\", or remove [bgp]";
            return Err(invalid("bgp.peers", "there are none", remedy));
        }
        self.peers.iter().try_for_each(BgpPeer::validate)?;
        let mut addresses = BTreeSet::new();
        let peers = self.peers_of(node_name);
        for peer in peers {
            let is_new = addresses.insert(&peer.address);
            if !is_new {
                let cause = format!("{} occurs twice", peer.address);
                let remedy = "remove one of them, or select different \"nodes\"";
                return Err(invalid("bgp.peers.address", cause, remedy));
            }
        }
        Ok(())
    }
}

impl BgpPeer {
    /// A peer with the default values of all other keys.
    pub fn new(address: IpAddr, asn: u32) -> Self {
        Self {
            address: PeerAddress {
                ip: address,
                interface: None,
            },
            asn,
            nodes: Vec::new(),
            local_asn: None,
            password: None,
            source_address: None,
            ttl_security: false,
            passive: false,
            hold_seconds: default_hold_seconds(),
            bfd_milliseconds: None,
            restart_seconds: default_restart_seconds(),
            local_preference: default_local_preference(),
            med: None,
            communities: Vec::new(),
        }
    }

    /// Whether `nodes` selects the node with this name.
    fn is_used_by(&self, node_name: &str) -> bool {
        let matches = |pattern: &String| match pattern.strip_suffix('*') {
            Some(start) => node_name.starts_with(start),
            None => pattern == node_name,
        };
        self.nodes.is_empty() || self.nodes.iter().any(matches)
    }

    fn validate(&self) -> Result<(), Problem> {
        validate_asn("bgp.peers.asn", self.asn)?;
        if let Some(asn) = self.local_asn {
            validate_asn("bgp.peers.local_asn", asn)?;
        }
        if let Some(pattern) = self.nodes.iter().find(|pattern| !is_node_pattern(pattern)) {
            let cause = format!("{pattern:?} matches no node name");
            let remedy = "write one name in each entry, with \"*\" only at its end";
            return Err(invalid("bgp.peers.nodes", cause, remedy));
        }
        self.validate_addresses()?;
        self.validate_session_options()
    }

    /// Checks `address` and `source_address`.
    fn validate_addresses(&self) -> Result<(), Problem> {
        let address = self.address.ip;
        if !is_host(address) {
            let cause = format!("{address} is not the address of another host");
            let remedy = "use the address of the router";
            return Err(invalid("bgp.peers.address", cause, remedy));
        }
        let Some(source) = self.source_address else {
            return Ok(());
        };
        if source.is_ipv4() != address.is_ipv4() {
            let cause = format!("{source} cannot connect to {address}");
            let remedy = "use addresses of the same family";
            return Err(invalid("bgp.peers.source_address", cause, remedy));
        }
        let can_be_bound = is_host(source) || source.is_unspecified();
        if source == address || !can_be_bound {
            let cause =
                format!("{source} cannot be the address of this node in a session with {address}");
            let remedy = "use an address that `ip address` shows, or remove the key";
            return Err(invalid("bgp.peers.source_address", cause, remedy));
        }
        Ok(())
    }

    /// Checks the password, the timers and the communities against the limits of the protocols.
    fn validate_session_options(&self) -> Result<(), Problem> {
        let length = self.password.as_ref().map(|text| text.reveal().len());
        if length.is_some_and(|length| !(1..=MAX_PASSWORD_LENGTH).contains(&length)) {
            let cause = "it is empty or too long";
            return Err(invalid("bgp.peers.password", cause, "use 1 to 80 bytes"));
        }
        if matches!(self.hold_seconds, 1 | 2) {
            let cause = format!("{} is too short", self.hold_seconds);
            let remedy = "write 3 or more, or 0 for no limit";
            return Err(invalid("bgp.peers.hold_seconds", cause, remedy));
        }
        if let Some(interval) = self.bfd_milliseconds
            && !BFD_MILLISECONDS.contains(&interval)
        {
            let cause = format!("{interval} is not supported");
            let remedy = "write 50 to 60000, for example 300";
            return Err(invalid("bgp.peers.bfd_milliseconds", cause, remedy));
        }
        if self.restart_seconds > MAX_RESTART_SECONDS {
            let cause = format!("{} is too long", self.restart_seconds);
            return Err(invalid(
                "bgp.peers.restart_seconds",
                cause,
                "write up to 4095",
            ));
        }
        if self.communities.len() > MAX_COMMUNITIES {
            let cause = format!("there are {}", self.communities.len());
            return Err(invalid("bgp.peers.communities", cause, "use up to 64"));
        }
        Ok(())
    }
}

/// Whether an entry of `nodes` is one name, optionally with `*` at its end.
fn is_node_pattern(pattern: &str) -> bool {
    let start = pattern.strip_suffix('*').unwrap_or(pattern);
    !pattern.is_empty() && !start.contains(|c: char| c.is_whitespace() || "*?,[]".contains(c))
}

/// Whether another host can connect to this address.
fn is_host(address: IpAddr) -> bool {
    let is_broadcast = address == Ipv4Addr::BROADCAST;
    let is_mapped = address != address.to_canonical();
    !(address.is_unspecified()
        || address.is_multicast()
        || address.is_loopback()
        || is_broadcast
        || is_mapped)
}

fn validate_asn(key: &str, asn: u32) -> Result<(), Problem> {
    if RESERVED_ASNS.contains(&asn) {
        let remedy = "use a private one from 64512 to 65534";
        return Err(invalid(
            key,
            format!("the AS number {asn} is reserved"),
            remedy,
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_that_cannot_work_are_rejected() {
        for (address, line, key) in [
            ("255.255.255.255", "", "address"),
            ("::ffff:192.0.2.1", "", "address"),
            (
                "192.0.2.1",
                "source_address = '192.0.2.1'",
                "source_address",
            ),
            (
                "192.0.2.1",
                "source_address = '127.0.0.1'",
                "source_address",
            ),
            ("192.0.2.1", "nodes = ['a,b']", "nodes"),
            ("192.0.2.1", "nodes = ['*-1']", "nodes"),
        ] {
            let peer: BgpPeer =
                toml::from_str(&format!("asn = 1\naddress = '{address}'\n{line}")).unwrap();
            assert_eq!(
                peer.validate().unwrap_err().subject,
                format!("\"bgp.peers.{key}\"")
            );
        }
    }
}
