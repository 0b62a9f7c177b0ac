//! Lists the local pods' open connections from conntrack. They can be older than the history.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};

use flows::{Flow, Outcome, Sighting};
use ipnetwork::IpNetwork;
use jiff::Timestamp;
use netlink::conntrack::{self, Addresses, OpenConnection};
use node_api::node_addresses;
use tokio::task::spawn_blocking;
use tracing::warn;

use super::recorder;
use crate::core::State;
use crate::membership::Membership;

/// About as many as in a full history.
const MAX_FLOWS: usize = 20_000;

/// The open connections as flows, and whether the list is complete.
pub(super) async fn flows(state: &State) -> (Vec<Flow>, bool) {
    let cidrs = state.watch::<Membership>().borrow().own_cidrs.clone();
    let list = move || {
        sightings(&cidrs).inspect_err(|error| warn!(%error, "cannot list the open connections"))
    };
    // `list` has logged its error, and the caller reports the list as incomplete.
    let Ok(Ok(sightings)) = spawn_blocking(list).await else {
        return (Vec::new(), false);
    };
    let count = sightings.len();
    if count == MAX_FLOWS {
        warn!(
            "this node has more open connections than the {MAX_FLOWS} flows that a report can have"
        );
    }
    let mut flows = recorder::name(state, sightings).await;
    // The recorder treats every TCP sighting as an unanswered attempt, but these connections are
    // open.
    for flow in &mut flows {
        flow.unanswered = false;
    }
    // The recorder returns fewer flows than sightings only while the daemon exits.
    let is_complete = count < MAX_FLOWS && flows.len() == count;
    (flows, is_complete)
}

/// Dumps the connections to and from pods in `cidrs`. Connections with the same client, server,
/// protocol and port are merged into one sighting. Returns at most [`MAX_FLOWS`] sightings.
fn sightings(cidrs: &[IpNetwork]) -> netlink::Result<Vec<Sighting>> {
    let of_node: Vec<IpAddr> = cidrs.iter().copied().flat_map(node_addresses).collect();
    let is_pod =
        |address| cidrs.iter().any(|cidr| cidr.contains(address)) && !of_node.contains(&address);
    let is_wanted = |ends: &Addresses| {
        (is_pod(ends.initiator) || is_pod(ends.responder)) && !ends.responder.is_multicast()
    };
    let time = Timestamp::now();
    let mut found = HashMap::new();
    conntrack::Handle::new()?.visit_open(is_wanted, |connection| {
        if found.len() < MAX_FLOWS {
            let new = uncounted_sighting(&connection, time);
            let key = (new.client, new.server, new.protocol, new.port);
            found.entry(key).or_insert(new).count += 1;
        }
    })?;
    Ok(found.into_values().collect())
}

fn uncounted_sighting(connection: &OpenConnection, time: Timestamp) -> Sighting {
    let addresses = &connection.addresses;
    let mut port = None;
    let mut original = None;
    if let Some((requested_port, server_port)) = connection.ports {
        port = Some(server_port);
        let requested = SocketAddr::new(addresses.destination, requested_port);
        let is_translated = requested != SocketAddr::new(addresses.responder, server_port);
        if is_translated {
            original = Some(requested);
        }
    }
    Sighting {
        time,
        client: addresses.initiator,
        server: addresses.responder,
        protocol: connection.protocol,
        port,
        original,
        outcome: Outcome::Allowed,
        count: 0,
    }
}
