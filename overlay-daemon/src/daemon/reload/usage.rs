//! What depends on the running configuration, and what a new one would find on this host.

use cni::files::{self, Limit};
use ipnetwork::IpNetwork;
use netlink::Handle;
use node_api::config::{Config, Encryption};
use node_api::status::{Peer, PeerState};
use node_host::leases::leases;

use crate::core::State;
use crate::membership::source::GossipInForce;
use crate::overlay::underlay::Underlay;

/// What a change could cut off. A fact that cannot be read counts as a reason to refuse.
#[derive(Debug, Default)]
pub(super) struct Usage {
    pub has_pods: bool,
    /// The peers that are not known to be lost. A node without any may correct the values that all nodes share.
    pub peers: Vec<Peer>,
    /// The pod CIDRs of this node and of `peers`.
    pub pod_cidrs: Vec<IpNetwork>,
    /// The gossip keys in force. The first one encrypts.
    pub keys: Vec<String>,
    /// Whether the new `underlay` has other addresses, or none.
    pub moves_underlay: bool,
    /// Whether the new `nodes_file` has another content.
    pub replaces_nodes: bool,
    /// Whether the new `encryption` needs a WireGuard that the kernel lacks.
    pub lacks_wireguard: bool,
}

impl Usage {
    pub fn read(current: &Config, new: &Config, state: &State) -> Self {
        let status = state.status();
        let peers: Vec<Peer> = status.peers.into_values().filter(may_work).collect();
        let mut pod_cidrs = status.pod_cidrs;
        pod_cidrs.extend(peers.iter().flat_map(|peer| &peer.pod_cidrs));
        let keys = state.watch::<GossipInForce>().borrow().keys.clone();
        let keeps_endpoints = || {
            let found = Underlay::find(&mut Handle::new().ok()?, new).ok()?;
            Some(found.endpoints == status.endpoints)
        };
        let nodes = |config: &Config| files::read_up_to(&config.nodes_file, Limit::Nodes).ok();
        let has_wireguard = || Handle::new()?.supports_link_kind("wireguard");
        Self {
            has_pods: !leases(&current.network).is_ok_and(|leases| leases.is_empty()),
            peers,
            pod_cidrs,
            keys: keys.iter().map(|key| key.reveal().to_owned()).collect(),
            moves_underlay: current.underlay != new.underlay && keeps_endpoints() != Some(true),
            replaces_nodes: current.nodes_file != new.nodes_file && nodes(current) != nodes(new),
            lacks_wireguard: current.encryption != new.encryption
                && new.encryption == Encryption::Required
                && !matches!(has_wireguard(), Ok(true)),
        }
    }
}

fn may_work(peer: &Peer) -> bool {
    !matches!(
        peer.state,
        PeerState::Unreachable | PeerState::Down | PeerState::Failed
    )
}
