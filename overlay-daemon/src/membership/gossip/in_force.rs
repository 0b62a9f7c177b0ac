//! What a new node has to know about the electors and the keys.
//!
//! Commands change both without the configuration file, so the values *in force* can differ from
//! it.

use std::net::{IpAddr, SocketAddr};

use gossip::{Gossip, Reach, Time};
use node_api::config::{Config, PublicAddress};

use crate::membership::source::GossipInForce;

/// During a handover, a new node gets the previous list. The new node takes its list for number 0,
/// under which an elector that has not heard of the change would still grant; a majority of the
/// previous list has heard of it, or is that list.
pub(super) fn of(gossip: &Gossip, config: &Config, now: Time) -> GossipInForce {
    let state = gossip.electors(now);
    let list = &state.list;
    // A forced list has no previous one.
    let seats = if state.is_handing_over && !list.is_forced() {
        &list.previous
    } else {
        &list.addresses
    };
    let mut electors = Vec::new();
    let mut site_electors = Vec::new();
    for (index, seat) in seats.iter().enumerate() {
        // Only list number 0 is the one in the configuration.
        let written = config.electors.get(index).filter(|_| list.number == 0);
        let (remote, local) = entries(gossip, config, *seat, written);
        electors.push(remote);
        site_electors.push(local);
    }
    // `supports_roaming` means that the member's version supports public addresses and relays.
    let older = gossip.nodes().filter(|member| !member.supports_roaming);
    GossipInForce {
        electors,
        site_electors,
        other_addresses: super::nat::other_addresses(gossip, &state),
        // `Auto` is replaced by what gossip has discovered, and remains while that is unknown.
        public_address: match (&config.public_address, gossip.record().reach()) {
            (Some(PublicAddress::Auto), Reach::Public(address)) => {
                Some(PublicAddress::Address(address))
            }
            (Some(PublicAddress::Auto), Reach::Local) => None,
            (configured, _) => configured.clone(),
        },
        has_sites: gossip.nodes().any(|member| member.reach != Reach::Local),
        older_nodes: older.map(|member| member.node.name.clone()).collect(),
        keys: gossip.keyring().keys().to_vec(),
    }
}

/// The entry in `electors` for the elector with this `seat`: first for new nodes in other sites,
/// then for those in this one. `written` is its entry in this node's configuration. A name is
/// preferred, because it outlasts the address.
fn entries(
    gossip: &Gossip,
    config: &Config,
    seat: SocketAddr,
    written: Option<&String>,
) -> (String, String) {
    let current = gossip.locate(seat);
    let member = gossip.nodes().find(|member| member.address == current);
    let is_own = current == gossip.record().address;
    let text = |ip: IpAddr| {
        if current.port() == config.gossip_port {
            ip.to_string()
        } else {
            SocketAddr::new(ip, current.port()).to_string()
        }
    };
    // The configured entry is valid only while the elector can still be dialed at its seat.
    let is_at_seat = current == seat
        || member.is_some_and(|member| {
            member.reach == Reach::Local && member.node.endpoints.contains(&seat.ip())
        });
    let remote = match (&config.public_address, written) {
        (Some(PublicAddress::Name(name)), _) if is_own => name.clone(),
        (_, Some(written)) if is_at_seat => written.clone(),
        _ => text(current.ip()),
    };
    // An elector behind the same router as this node is dialed at its LAN address.
    let near =
        member.filter(|member| member.reach != Reach::Local && (is_own || member.is_in_site));
    let local = near
        .and_then(|member| member.node.endpoints.first())
        .map_or_else(|| remote.clone(), |ip| text(*ip));
    (remote, local)
}
