//! The state of all nodes, as their daemons report it.

mod check;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use node_api::channel::summary::{MAX_LENGTH, Summary, query};
use node_api::same_family;
use node_api::status::{PeerState, Status};
use rand::TryRng;
use rand::rngs::SysRng;
use serde::Serialize;
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout_at};

pub use self::check::{Connectivity, Problem, check};

/// The number of nodes that are queried at the same time. Their responses fit the default receive buffer of a socket.
const GROUP: usize = 64;
const ATTEMPTS: usize = 3;
const TIMEOUT: Duration = Duration::from_millis(300);

/// A node that this node knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Node {
    /// Its name.
    pub name: String,
    /// What its daemon reports; `null` if it does not respond.
    pub summary: Option<Summary>,
}

/// Queries all peers over the underlay, and those that do not respond through the overlay, which also passes NAT.
/// `status` is that of this node, which is the first in the result.
///
/// # Errors
/// If no socket can be created, for example because this node no longer has its address.
pub async fn nodes(status: &Status, probe_port: u16) -> io::Result<Vec<Node>> {
    let mut summaries = BTreeMap::new();
    for own in &status.endpoints {
        let peers = status.peers.iter();
        let peers = peers.filter_map(|(name, peer)| Some((name.as_str(), peer.endpoint?)));
        let peers: Vec<_> = peers
            .filter(|(_, endpoint)| endpoint.is_ipv4() == own.is_ipv4())
            .collect();
        summaries.extend(query_from(*own, probe_port, &peers).await?);
    }
    if let Some(own) = status.pod_cidrs.first() {
        let silent = status.peers.iter().filter(|(name, peer)| {
            peer.state == PeerState::Established && !summaries.contains_key(name.as_str())
        });
        let peers: Vec<_> = silent
            .filter_map(|(name, peer)| {
                Some((name.as_str(), same_family(&peer.pod_cidrs, *own)?.network()))
            })
            .collect();
        summaries.extend(query_from(own.network(), probe_port, &peers).await?);
    }
    let own = Node {
        name: status.node.clone(),
        summary: Some(Summary::of(status)),
    };
    let peers = status.peers.keys().map(|name| Node {
        name: name.clone(),
        summary: summaries.remove(name.as_str()),
    });
    Ok([own].into_iter().chain(peers).collect())
}

/// Returns the responses by name.
async fn query_from<'a>(
    own: IpAddr,
    port: u16,
    peers: &[(&'a str, IpAddr)],
) -> io::Result<BTreeMap<&'a str, Summary>> {
    let mut summaries = BTreeMap::new();
    for group in peers.chunks(GROUP) {
        summaries.extend(query_group(&UdpSocket::bind((own, 0)).await?, port, group).await?);
    }
    Ok(summaries)
}

async fn query_group<'a>(
    socket: &UdpSocket,
    port: u16,
    peers: &[(&'a str, IpAddr)],
) -> io::Result<BTreeMap<&'a str, Summary>> {
    let mut pending = BTreeMap::new();
    for peer in peers {
        let id = SysRng.try_next_u64().map_err(io::Error::other)?;
        pending.insert(id, *peer);
    }
    let mut summaries = BTreeMap::new();
    let mut bytes = [0; MAX_LENGTH];
    for _ in 0..ATTEMPTS {
        for (id, (_, address)) in &pending {
            // An error has the same result as a lost packet.
            let _ = socket
                .send_to(&query(*id), SocketAddr::new(*address, port))
                .await;
        }
        let deadline = Instant::now() + TIMEOUT;
        while !pending.is_empty() {
            let Ok(received) = timeout_at(deadline, socket.recv_from(&mut bytes)).await else {
                break;
            };
            // The kernel reports errors of packets that were sent before.
            let Ok((length, _)) = received else { continue };
            if let Some((id, summary)) = Summary::decode(&bytes[..length])
                && let Some((name, _)) = pending.remove(&id)
            {
                summaries.insert(name, summary);
            }
        }
    }
    Ok(summaries)
}
