//! The connections of this node's pods that the kernel tracks, which can be older than the history.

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

/// The flows, and whether these are all.
pub(super) async fn flows(state: &State) -> (Vec<Flow>, bool) {
    let cidrs = state.watch::<Membership>().borrow().own_cidrs.clone();
    let list = move || {
        sightings(&cidrs).inspect_err(|error| warn!(%error, "cannot list the open connections"))
    };
    let Ok(Ok(sightings)) = spawn_blocking(list).await else {
        return (Vec::new(), false);
    };
    let count = sightings.len();
    if count == MAX_FLOWS {
        warn!(
            "the pods have more open connections than the {MAX_FLOWS} flows that a report can have"
        );
    }
    let mut flows = recorder::name(state, sightings).await;
    flows.iter_mut().for_each(|flow| flow.unanswered = false);
    let is_complete = count < MAX_FLOWS && flows.len() == count;
    (flows, is_complete)
}

fn sightings(cidrs: &[IpNetwork]) -> netlink::Result<Vec<Sighting>> {
    let of_node: Vec<IpAddr> = cidrs.iter().copied().flat_map(node_addresses).collect();
    let is_pod =
        |address| cidrs.iter().any(|cidr| cidr.contains(address)) && !of_node.contains(&address);
    let is_wanted = |ends: &Addresses| {
        (is_pod(ends.initiator) || is_pod(ends.responder)) && !ends.responder.is_multicast()
    };
    let (mut found, time) = (HashMap::new(), Timestamp::now());
    conntrack::Handle::new()?.visit_open(
        is_wanted,
        |OpenConnection {
             addresses,
             protocol,
             ports,
         }| {
            let (client, server, port) = (
                addresses.initiator,
                addresses.responder,
                ports.map(|(_, port)| port),
            );
            let original = ports
                .map(|(port, _)| SocketAddr::new(addresses.destination, port))
                .filter(|to| (to.ip(), Some(to.port())) != (server, port));
            if found.len() < MAX_FLOWS {
                let first = Sighting {
                    time,
                    client,
                    server,
                    protocol,
                    port,
                    original,
                    outcome: Outcome::Allowed,
                    count: 0,
                };
                found
                    .entry((client, server, protocol, port))
                    .or_insert(first)
                    .count += 1;
            }
        },
    )?;
    Ok(found.into_values().collect())
}
