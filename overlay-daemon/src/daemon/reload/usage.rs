//! Gathers the facts for a reload decision: what relies on the running configuration, and what the
//! new one would find on this host.

use std::net::IpAddr;

use cni::files::{self, Limit};
use ipnetwork::IpNetwork;
use netlink::Handle;
use node_api::Problem;
use node_api::config::{Config, Encryption};
use node_api::status::{Peer, PeerState};
use node_host::leases::leases;
use tracing::debug;

use crate::core::State;
use crate::membership::source::AppliedGossip;
use crate::overlay::underlay::Underlay;
use crate::overlay::wireguard::demand::has_wireguard;

/// What a configuration change could disrupt. Anything that can't be read counts as a reason to
/// refuse.
#[derive(Debug, Default)]
pub(super) struct Usage {
    pub has_pods: bool,
    /// The peers that may still be working. A node with no such peers is free to correct
    /// cluster-wide settings.
    pub peers: Vec<Peer>,
    /// The pod CIDRs of this node and of `peers`.
    pub pod_cidrs: Vec<IpNetwork>,
    /// The active gossip keys. The first one is used to encrypt.
    pub keys: Vec<String>,
    /// Whether the new `underlay` selects different addresses, or none.
    pub moves_underlay: bool,
    /// Whether the new `nodes_file` has different contents.
    pub replaces_nodes: bool,
    /// Whether the new `encryption` needs WireGuard and the kernel lacks it.
    pub lacks_wireguard: bool,
}

impl Usage {
    /// Reads what depends on the `current` configuration, and examines the host for the settings
    /// that `new` changes.
    pub fn read(current: &Config, new: &Config, state: &State) -> Self {
        let status = state.status();
        let peers: Vec<Peer> = status.peers.into_values().filter(may_work).collect();
        let mut pod_cidrs = status.pod_cidrs;
        pod_cidrs.extend(peers.iter().flat_map(|peer| &peer.pod_cidrs));
        let keys = state.watch::<AppliedGossip>().borrow().keys.clone();
        Self {
            peers,
            pod_cidrs,
            keys: keys.iter().map(|key| key.reveal().to_owned()).collect(),
            moves_underlay: current.underlay != new.underlay
                && !selects_endpoints(new, &status.endpoints),
            ..Self::of_host(current, new)
        }
    }

    /// Like [`Self::read`], for when no daemon is running. The cluster ranges count as in use,
    /// since other hosts may have containers in them.
    pub fn offline(current: &Config, new: &Config) -> Self {
        let mut usage = Self::of_host(current, new);
        usage.has_pods |= current.cluster_identity() != new.cluster_identity();
        usage
    }

    fn of_host(current: &Config, new: &Config) -> Self {
        let requires_wireguard =
            current.encryption != new.encryption && new.encryption == Encryption::Required;
        Self {
            // Unreadable leases count as pods.
            has_pods: !leases(&current.network).is_ok_and(|leases| leases.is_empty()),
            replaces_nodes: current.nodes_file != new.nodes_file
                && nodes_file_content(current) != nodes_file_content(new),
            lacks_wireguard: requires_wireguard && !has_wireguard(),
            ..Self::default()
        }
    }
}

/// Whether `config` selects exactly these underlay addresses. Returns false if it selects no
/// uplink.
fn selects_endpoints(config: &Config, endpoints: &[IpAddr]) -> bool {
    let found = Handle::new()
        .map_err(Problem::from)
        .and_then(|mut handle| Underlay::find(&mut handle, config));
    match found {
        Ok(underlay) => underlay.endpoints == endpoints,
        Err(problem) => {
            debug!(%problem, "the new configuration selects no uplink");
            false
        }
    }
}

/// Returns `None` for an unreadable file, so that it compares unequal to any readable one.
fn nodes_file_content(config: &Config) -> Option<Vec<u8>> {
    files::read_up_to(&config.nodes_file, Limit::Nodes)
        .inspect_err(|error| debug!(%error, "cannot read \"nodes_file\""))
        .ok()
}

/// Whether a peer may still be working, that is, it isn't known to be unreachable, down or failed.
fn may_work(peer: &Peer) -> bool {
    !matches!(
        peer.state,
        PeerState::Unreachable | PeerState::Down | PeerState::Failed
    )
}
