//! Nodes behind NAT: which addresses to reach them at, and the related notes and warnings.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use base::{IpFamily, with_prefix};
use gossip::transit::is_private;
use gossip::{Electors, Gossip, Lane, Member, NodeId, Reach, Time, transit};
use itertools::Itertools;
use node_api::Severity;
use node_api::config::{Config, PublicAddress};
use node_api::status::{About, Warning};
use node_api::tunnels::EncryptionMode;
use tokio::io::Interest;
use tokio::net::UdpSocket;

use crate::membership::sites::{Transit, TransitNode, from_other_site};
use crate::membership::source::Membership;
use crate::peers::send_from;

/// Translates a destination that the state machine chose into the address to which the datagram is
/// sent. Returns `None` if the destination is a transit address and this node cannot use relays.
/// `lanes` lists the peers that answer through a relay.
pub(super) fn destination(
    to: SocketAddr,
    gossip: &Gossip,
    has_relays: bool,
    lanes: &BTreeMap<NodeId, Lane>,
) -> Option<SocketAddr> {
    let on_lane = |id: NodeId, lane: &Lane| SocketAddr::new(id.address(*lane), to.port());
    // The state machine does not choose the lane of a transit address, so fill it in here.
    if let Some((_, id)) = transit::split(to.ip()) {
        return has_relays.then(|| on_lane(id, lanes.get(&id).unwrap_or(&Lane::DIRECT)));
    }
    if lanes.is_empty() {
        return Some(to);
    }
    // A peer with an ordinary address may still answer only through a relay.
    let relayed = gossip
        .nodes()
        .filter(|member| member.address == to || gossip.dialed_address(member) == to)
        .filter_map(|member| member.key)
        .map(NodeId::of)
        .find_map(|id| Some(on_lane(id, lanes.get(&id)?)));
    Some(relayed.unwrap_or(to))
}

/// Sends a datagram, ignoring errors because the protocol tolerates loss. Sets the IPv6 source
/// explicitly: peers accept this node's record only from an address listed in it, and the kernel
/// may prefer another, such as a temporary address (RFC 8981).
pub(super) async fn send(socket: &UdpSocket, gossip: &Gossip, to: SocketAddr, bytes: &[u8]) {
    let own = gossip.record();
    let destination = to.ip().to_canonical();
    let is_direct_ipv6 = destination.is_ipv6() && !transit::PREFIX.contains(destination);
    // Pick a private address from the record for a private destination, and a public one otherwise.
    // `None` lets the kernel choose.
    let source = if is_direct_ipv6 && own.reach() != Reach::Hidden {
        let mut endpoints = own.node.endpoints.iter().copied();
        endpoints.find(|ip| ip.is_ipv6() && is_private(*ip) == is_private(destination))
    } else {
        None
    };
    let sent = socket.async_io(Interest::WRITABLE, || send_from(socket, source, to, bytes));
    if let Err(error) = sent.await {
        tracing::trace!(%to, %error, "datagram not sent");
    }
}

/// The underlay addresses of a member that this node can dial.
pub(super) fn dialed_endpoints(member: &Member, gossip: &Gossip) -> Vec<IpAddr> {
    let local = &member.node.endpoints;
    let own = gossip.record();
    let is_private_ipv4 = |ip: &IpAddr| ip.is_ipv4() && is_private(*ip);
    let dialed = gossip.dialed_address(member).ip();
    let has_private_ipv4 = local.iter().chain(&own.node.endpoints).any(is_private_ipv4);
    let has_ipv6 = own.node.endpoints.iter().any(IpAddr::is_ipv6);
    match member.reach {
        Reach::Hidden => Vec::new(),
        // Two nodes on the same LAN may use both address families, even if they gossip over IPv6.
        // This only applies if both nodes are trusting. A node that is not trusting may run an
        // older release, which expects only IPv6 in this case.
        Reach::Local
            if own.is_trusting()
                && member.node.is_trusting
                && share_lan(&own.node.endpoints, local) =>
        {
            local.clone()
        }
        // The nodes gossip by IPv6 because IPv4 does not connect them.
        Reach::Local if dialed.is_ipv6() && has_ipv6 && has_private_ipv4 => vec![dialed],
        Reach::Public(public) if !member.is_in_site => from_other_site(local, public),
        // Two sites may have the same private range.
        Reach::Local if own.reach() != Reach::Local => local
            .iter()
            .copied()
            .filter(|ip| !own.node.endpoints.contains(ip))
            .collect(),
        Reach::Local | Reach::Public(_) => local.clone(),
    }
}

/// Whether two dual-stack nodes appear to be on the same LAN, even if they joined through another
/// site over IPv6. Gossip records have no prefix lengths, so this assumes /24 and /64.
fn share_lan(own: &[IpAddr], peer: &[IpAddr]) -> bool {
    let are_neighbours = |(a, b): (&IpAddr, &IpAddr)| {
        a != b && with_prefix(*a, IpFamily::of(*a).choose(24, 64)).contains(*b)
    };
    let is_private_dual_stack = own.len() == 2 && peer.len() == 2 && is_private(own[0]);
    is_private_dual_stack && own.iter().zip(peer).all(are_neighbours)
}

/// Maps each address of a dual-stack elector to its address in the other family.
pub(super) fn other_addresses(gossip: &Gossip, electors: &Electors) -> BTreeMap<IpAddr, IpAddr> {
    let mut others = BTreeMap::new();
    for member in gossip
        .nodes()
        .filter(|member| electors.includes(&member.node.name))
    {
        let Some(other) = member.other_address() else {
            continue;
        };
        let public = member.address.ip();
        for ip in member.node.endpoints.iter().chain([&public]) {
            others.insert(*ip, if *ip == other { public } else { other });
        }
    }
    others
}

/// The transit ids of this node and of the peers in `membership`, and which of them can relay.
pub(super) fn transit(gossip: &Gossip, electors: &Electors, membership: &Membership) -> Transit {
    let mut transit = Transit::default();
    for member in gossip.nodes() {
        let name = &member.node.name;
        let Some(id) = member.key.map(NodeId::of) else {
            continue;
        };
        let node = TransitNode {
            id,
            is_hidden: member.reach == Reach::Hidden,
        };
        if *name == gossip.record().node.name {
            transit.own = node;
        } else if membership.states.contains_key(name) {
            transit.peers.insert(name.clone(), node);
        } else {
            continue;
        }
        if let [only] = member.node.endpoints[..] {
            transit.only_family.insert(id, IpFamily::of(only));
        }
        if electors.includes(name) && !node.is_hidden && member.node.tunnel_keys.is_some() {
            transit.relays.insert(id, name.clone());
        }
    }
    transit
}

/// The note for the operator on how other sites reach this node.
pub(super) fn note(gossip: &Gossip, config: &Config) -> Option<String> {
    match gossip.record().reach() {
        Reach::Local => None,
        Reach::Public(address) => Some(format!("other sites reach this node at {address}")),
        Reach::Hidden if config.public_address == Some(PublicAddress::Auto) => {
            Some("no peer has reported the public address of this node yet".into())
        }
        Reach::Hidden => Some(
            "this node is behind NAT: it connects out to its peers, or reaches them through an elector"
                .into(),
        ),
    }
}

/// Warns if a router translates this node's address, and the configuration does not say so.
pub(super) fn unexpected_translation(
    gossip: &Gossip,
    config: &Config,
    mode: EncryptionMode,
    now: Time,
) -> Option<Warning> {
    let seen = gossip.seen_at(now)?;
    let own = gossip.record();
    if own.reach() == Reach::Hidden {
        return None;
    }
    let text = format!(
        "other nodes see this node at {seen} instead of {}, as behind NAT",
        own.address.ip()
    );
    let remedy = format!(
        "set \"public_address\" to \"{seen}\" if the router forwards the UDP ports {}, or else to \"none\", which requires WireGuard",
        mode.public_ports(config, seen).iter().join(", ")
    );
    Some(Warning::new(
        About::ADDRESSES,
        Severity::Error,
        text,
        remedy,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lan_needs_common_prefixes_in_both_families() {
        let parse = |text: &str| text.split(' ').map(|ip| ip.parse().unwrap()).collect_vec();
        let own = parse("192.168.1.10 2001:db8:1::10");
        for (peer, expected) in [
            ("192.168.1.11 2001:db8:1::11", true),
            ("192.168.1.11 2001:db8:2::11", false),
            ("192.168.2.11 2001:db8:1::11", false),
            ("192.168.1.10 2001:db8:1::11", false),
            ("2001:db8:1::11", false),
        ] {
            assert_eq!(share_lan(&own, &parse(peer)), expected, "{peer}");
            assert_eq!(share_lan(&parse(peer), &own), expected, "{peer}");
        }
    }
}
