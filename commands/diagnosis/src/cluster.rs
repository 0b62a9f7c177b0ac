//! The state of all nodes, as their daemons report it.
//!
//! [`nodes`] sends a query to each peer's probe port, and the peer's daemon responds with a
//! [`Summary`]. [`check()`] uses the summaries to work out which nodes cannot reach each other.

mod check;
mod differences;
mod groups;
mod too_old;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ipnetwork::IpNetwork;
use node_api::channel::summary::{MAX_LENGTH, Summary, query};
use node_api::same_family;
use node_api::status::{PeerState, SharedSettings, Status};
use rand::TryRng;
use rand::rngs::SysRng;
use serde::Serialize;
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout_at};

pub use self::check::{Connectivity, PathProblem, check};
pub use self::differences::{Difference, differences};
pub use self::groups::{format_groups, some_of};
pub use self::too_old::TooOld;

/// How many nodes are queried at once. Their responses fit in a socket's default receive buffer.
const GROUP_SIZE: usize = 64;
/// How many times an unresponsive node is queried.
const ATTEMPTS: usize = 3;
/// How long each attempt waits for responses.
const TIMEOUT: Duration = Duration::from_millis(300);
/// The total time limit for [`peer_versions`]. If a peer doesn't respond, this is long enough to
/// make all [`ATTEMPTS`] for one group of [`GROUP_SIZE`] peers.
const VERSIONS_TIMEOUT: Duration = Duration::from_millis(1200);

/// A node in the cluster, as known to the local node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Node {
    /// The node's name.
    pub name: String,
    /// The report from the node's daemon; `null` if the daemon does not respond.
    pub summary: Option<Summary>,
}

impl Node {
    /// The node's name and its daemon's version, if the daemon responds.
    pub fn name_and_version(&self) -> Option<(&str, &str)> {
        Some((&self.name, &self.summary.as_ref()?.version))
    }

    /// The node's shared settings, if it reports them.
    pub fn settings(&self) -> Option<&SharedSettings> {
        self.summary.as_ref()?.settings.as_ref()
    }
}

/// A peer to query, and the address at which it is queried.
#[derive(Clone, Copy)]
struct QueriedPeer<'a> {
    name: &'a str,
    address: IpAddr,
}

/// Queries all peers over the underlay, then retries the silent ones over the overlay, which also
/// works through NAT. `status` is the local node's status. The local node comes first in the
/// result.
///
/// # Errors
/// If no socket can be created, for example because this node no longer has its address.
pub async fn nodes(status: &Status, probe_port: u16) -> io::Result<Vec<Node>> {
    let mut summaries = BTreeMap::new();
    for own_endpoint in &status.endpoints {
        let peers = peers_in_underlay(status, *own_endpoint);
        summaries.extend(query_from(*own_endpoint, probe_port, &peers).await?);
    }
    if let Some(own_cidr) = status.pod_cidrs.first() {
        let mut silent = peers_in_overlay(status, *own_cidr);
        silent.retain(|peer| !summaries.contains_key(peer.name));
        summaries.extend(query_from(own_cidr.network(), probe_port, &silent).await?);
    }
    let mut nodes = vec![Node {
        name: status.node.clone(),
        summary: Some(Summary::of(status)),
    }];
    for name in status.peers.keys() {
        nodes.push(Node {
            name: name.clone(),
            summary: summaries.remove(name.as_str()),
        });
    }
    Ok(nodes)
}

/// Asks the established peers for their versions, and returns them by peer name. Unlike [`nodes`],
/// this queries only through the overlay, and omits peers that don't respond within
/// [`VERSIONS_TIMEOUT`].
///
/// # Errors
/// If no socket can be created.
pub async fn peer_versions(status: &Status, probe_port: u16) -> io::Result<BTreeMap<&str, String>> {
    let mut versions = BTreeMap::new();
    let Some(own_cidr) = status.pod_cidrs.first() else {
        return Ok(versions);
    };
    let deadline = Instant::now() + VERSIONS_TIMEOUT;
    for group in peers_in_overlay(status, *own_cidr).chunks(GROUP_SIZE) {
        let query = query_from(own_cidr.network(), probe_port, group);
        let Ok(summaries) = timeout_at(deadline, query).await else {
            break;
        };
        for (name, summary) in summaries? {
            versions.insert(name, summary.version);
        }
    }
    Ok(versions)
}

/// The peers whose endpoint is in the same address family as `own_endpoint`.
fn peers_in_underlay(status: &Status, own_endpoint: IpAddr) -> Vec<QueriedPeer<'_>> {
    status
        .peers
        .iter()
        .filter_map(|(name, peer)| {
            Some(QueriedPeer {
                name,
                address: peer.endpoint?,
            })
        })
        .filter(|peer| peer.address.is_ipv4() == own_endpoint.is_ipv4())
        .collect()
}

/// The established peers that have a pod CIDR in the same address family as `own_cidr`. A node's
/// overlay address is the network address of its pod CIDR.
fn peers_in_overlay(status: &Status, own_cidr: IpNetwork) -> Vec<QueriedPeer<'_>> {
    status
        .peers
        .iter()
        .filter(|(_, peer)| peer.state == PeerState::Established)
        .filter_map(|(name, peer)| {
            let address = same_family(&peer.pod_cidrs, own_cidr)?.network();
            Some(QueriedPeer { name, address })
        })
        .collect()
}

/// Queries the peers from the address `own`, one group at a time. Returns the responses keyed by
/// peer name.
async fn query_from<'a>(
    own: IpAddr,
    port: u16,
    peers: &[QueriedPeer<'a>],
) -> io::Result<BTreeMap<&'a str, Summary>> {
    let mut summaries = BTreeMap::new();
    for group in peers.chunks(GROUP_SIZE) {
        let socket = UdpSocket::bind((own, 0)).await?;
        summaries.extend(query_group(&socket, port, group).await?);
    }
    Ok(summaries)
}

/// Queries the peers concurrently and retries unanswered queries. Each query has a random id that
/// identifies its response. Returns the responses keyed by peer name.
async fn query_group<'a>(
    socket: &UdpSocket,
    port: u16,
    peers: &[QueriedPeer<'a>],
) -> io::Result<BTreeMap<&'a str, Summary>> {
    let mut pending = BTreeMap::new();
    for peer in peers {
        let id = SysRng.try_next_u64().map_err(io::Error::other)?;
        pending.insert(id, *peer);
    }
    let mut summaries = BTreeMap::new();
    let mut bytes = [0; MAX_LENGTH];
    for _ in 0..ATTEMPTS {
        for (id, peer) in &pending {
            // Treat a send error like a lost packet.
            let _ = socket
                .send_to(&query(*id), SocketAddr::new(peer.address, port))
                .await;
        }
        let deadline = Instant::now() + TIMEOUT;
        while !pending.is_empty() {
            let Ok(received) = timeout_at(deadline, socket.recv_from(&mut bytes)).await else {
                // This attempt timed out.
                break;
            };
            // An error here belongs to an earlier query. Treat that query as lost.
            let Ok((length, _)) = received else { continue };
            let Some((id, summary)) = Summary::decode(&bytes[..length]) else {
                continue;
            };
            if let Some(peer) = pending.remove(&id) {
                summaries.insert(peer.name, summary);
            }
        }
    }
    Ok(summaries)
}
