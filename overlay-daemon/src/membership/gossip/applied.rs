//! What a new node has to know about the electors and the keys.
//!
//! Commands can change both without touching the configuration file, so the applied values can
//! differ from the configured ones.

use std::net::{IpAddr, SocketAddr};

use gossip::{Gossip, Reach, Time};
use node_api::config::{Config, PublicAddress};

use crate::membership::source::AppliedGossip;

/// During a handover, a new node is given the previous elector list. The new node treats its list
/// as number 0, and an elector that has not heard of the change would still grant under that
/// number. The previous list is safe: a majority of it has heard of the change, or it is list 0
/// itself.
pub(super) fn of(gossip: &Gossip, config: &Config, now: Time) -> AppliedGossip {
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
    AppliedGossip {
        electors,
        site_electors,
        other_addresses: super::nat::other_addresses(gossip, &state),
        // Replace `Auto` with the address that gossip discovered. It stays `Auto` until that is
        // known.
        public_address: match (&config.public_address, gossip.record().reach()) {
            (Some(PublicAddress::Auto), Reach::Public(address)) => {
                Some(PublicAddress::Address(address))
            }
            (Some(PublicAddress::Auto), Reach::Local) => None,
            (configured, _) => configured.clone(),
        },
        keys: gossip.keyring().keys().to_vec(),
    }
}

/// Returns two `electors` entries for the elector at `seat`: one for new nodes in other sites and
/// one for new nodes in this site. `written` is the elector's entry in this node's configuration.
/// Hostnames are preferred because they survive address changes.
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
