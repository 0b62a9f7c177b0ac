//! Tracks the subnets and the handovers of the peers that need encryption, from one pass to the
//! next.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnetwork::IpNetwork;
use itertools::Itertools;
use node_api::config::{Config, Encryption};
use node_api::state_files::UNTRUSTED_PEERS;
use node_api::view::View;
use node_api::{Node, contains, overlap};

use crate::core::State;
use crate::core::cache::Cache;
use crate::overlay::observed::Observed;
use crate::overlay::plan::Desired;
use crate::overlay::underlay::{Underlay, Vtep};
use crate::overlay::wireguard::handovers::{
    HandoverTracker, Handovers, KernelRoute, PairState, UntrustedPeers,
};

pub(super) struct Untrusted {
    tracker: HandoverTracker,
    stored: UntrustedPeers,
    cache: Cache<UntrustedPeers>,
}

/// The inputs of the current pass, before it has written anything to the kernel.
#[derive(Clone, Copy)]
pub(super) struct Pass<'a> {
    pub config: &'a Config,
    pub own: &'a Node,
    pub view: &'a View,
    pub desired: &'a Desired,
    pub underlay: &'a Underlay,
    pub observed: &'a Observed,
}

impl Untrusted {
    pub fn new(config: &Config, state: &State) -> Self {
        let cache = Cache::<UntrustedPeers>::new(
            state,
            UNTRUSTED_PEERS.path(&config.state_dir),
            "after a reboot, peers that cannot encrypt yet would be unreachable",
        );
        let stored = cache.load().unwrap_or_default();
        Self {
            tracker: HandoverTracker::new(&stored.plain_pairs),
            stored,
            cache,
        }
    }

    pub fn handovers(&self) -> Arc<Handovers> {
        Arc::clone(self.tracker.steps())
    }

    /// What the barriers are written for.
    pub fn peers(&self) -> &UntrustedPeers {
        &self.stored
    }

    pub fn check_delay(&self) -> Option<Duration> {
        self.tracker.check_delay(Instant::now())
    }

    /// Advances the handovers, and returns whether they differ from the ones that the plan was
    /// computed with. Plain peers without a WireGuard key are never visited, so they add no cost.
    pub fn advance(&mut self, pass: Pass) -> bool {
        let steps = self.handovers();
        let Desired {
            untrusted_subnets,
            tunnel_peers,
            ..
        } = pass.desired;
        let names = untrusted_subnets
            .keys()
            .merge(tunnel_peers.keys())
            .merge(steps.keys());
        let pairs = names
            .dedup()
            .filter_map(|name| Some((name.as_str(), pass.pair(pass.view.node(name)?))));
        self.tracker.update(pairs, Instant::now())
    }

    /// Saves the state that must survive a reboot. Returns whether the barriers have to change.
    pub fn remember(&mut self, pass: Pass) -> bool {
        let ranges = &pass.config.cluster_cidrs;
        let is_absent = |subnet: &&IpNetwork| {
            !pass.desired.routes.contains_key(subnet)
                && !pass.own.pod_cidrs.iter().any(|own| overlap(*own, **subnet))
                && (ranges.is_empty() || ranges.iter().any(|range| contains(*range, **subnet)))
        };
        let absent = self.stored.subnets.iter().filter(is_absent);
        let present = pass.desired.untrusted_subnets.values().flatten();
        let mut subnets: BTreeSet<_> = absent.chain(present).copied().collect();
        if pass.underlay.tunnels.is_some() {
            // Add reject routes for the plain peers' subnets too. If this host moves to a public
            // address, the kernel deletes our routes to those subnets. Packets for them would then
            // follow the new default route, unencrypted, until the next pass.
            subnets.extend(pass.desired.peers.values().flat_map(|peer| peer.cidrs()));
        }
        let current = UntrustedPeers {
            subnets,
            plain_pairs: self.tracker.plain_pairs(),
            has_transit: pass.underlay.has_transit(),
        };
        if current == self.stored {
            return false;
        }
        let has_new_barriers = current.subnets != self.stored.subnets
            || current.has_transit != self.stored.has_transit;
        self.cache.store(current.clone());
        self.cache.hurry();
        self.stored = current;
        has_new_barriers
    }
}

impl Pass<'_> {
    fn pair(&self, peer: &Node) -> PairState {
        let (vtep, _) = self.underlay.vteps(peer);
        let tunnel_peer = self.desired.tunnel_peers.get(&peer.name);
        let tunnel = self.underlay.tunnels.as_deref().zip(tunnel_peer);
        let may_be_plain = self.config.encryption == Encryption::Auto;
        PairState {
            needs_encryption: self.desired.untrusted_subnets.contains_key(&peer.name),
            addresses: vtep
                .filter(|_| may_be_plain)
                .map(|vtep| self.underlay.addresses_for(vtep)),
            has_handshake: tunnel
                .is_some_and(|(state, peer)| state.is_established(peer.device, peer)),
            can_handshake: tunnel.is_some(),
            route: vtep.map_or(KernelRoute::Other, |vtep| self.kernel_route(peer, vtep)),
        }
    }

    fn kernel_route(&self, peer: &Node, vtep: Vtep) -> KernelRoute {
        let Self {
            underlay, observed, ..
        } = self;
        let local_address = |number: usize| observed.devices[number].link.as_ref()?.vxlan?.local;
        let has_same_address = |number| local_address(number) == Some(underlay.endpoints[number]);
        let device = &observed.devices[vtep.device];
        let mut destinations = device.fdb.get(&peer.vtep_mac.into()).into_iter().flatten();
        let has_vxlan =
            has_same_address(vtep.device) && destinations.any(|entry| entry.dst == vtep.address);
        // Direct routes don't record this node's address, so read it from the first VXLAN device to
        // see whether it has changed. That device exists even if all paths are direct.
        let has_direct =
            has_same_address(0) && (underlay.is_on_link(vtep.address) || !underlay.uses_vxlan);
        let leads_to_peer = |gateway| {
            peer.endpoints
                .iter()
                .any(|ip| underlay.gateway_to(*ip) == Some(gateway))
        };

        let routes = peer
            .pod_cidrs
            .iter()
            .filter_map(|cidr| observed.routes.get(cidr));
        let nexthops = routes
            .flatten()
            .filter_map(|route| observed.nexthops.get(&route.nexthop_id?));
        for nexthop in nexthops {
            if observed.tunnels.contains(&Some(nexthop.dev)) {
                return KernelRoute::Tunnel;
            }
            let is_vxlan = has_vxlan && device.index() == Some(nexthop.dev);
            let is_direct =
                has_direct && nexthop.dev == underlay.index && leads_to_peer(nexthop.gw);
            if is_vxlan || is_direct {
                return KernelRoute::Plain;
            }
        }
        KernelRoute::Other
    }
}
