//! Incremental planning: a membership change updates only the objects of the changed peers.
//!
//! `overlay/convergence_tests.rs` compares the result with a plan from scratch.
//!
//! A node has a *conflict* if it is invalid, or if it shares a value that must be unique, such as
//! an address, with another node.

use std::sync::Arc;

use node_api::Node;
use node_api::config::Config;
use node_api::view::View;

use super::{AffectedKeys, Desired, Interface, plan};
use crate::overlay::underlay::Underlay;

/// A desired state with the input from which it was computed.
#[derive(Clone, Debug)]
pub struct Plan {
    view: Arc<View>,
    own: Node,
    underlay: Underlay,
    desired: Desired,
    affected: Option<AffectedKeys>,
}

impl Plan {
    /// Returns the result of [`plan`], computed from the previous plan if possible. `config` must
    /// be the same for all plans.
    pub fn update(
        previous: Option<Self>,
        view: &Arc<View>,
        own: &Node,
        underlay: &Underlay,
        config: &Config,
    ) -> Self {
        let updated = previous
            .filter(|previous| previous.own == *own && previous.underlay == *underlay)
            .and_then(|previous| previous.replace_changed_peers(view, config));
        updated.unwrap_or_else(|| Self {
            view: Arc::clone(view),
            own: own.clone(),
            underlay: underlay.clone(),
            desired: plan(view, own, underlay, config),
            affected: None,
        })
    }

    pub fn view(&self) -> Arc<View> {
        Arc::clone(&self.view)
    }

    pub fn desired(&self) -> &Desired {
        &self.desired
    }

    /// The objects that may differ from the previous plan, or `None` if this plan was computed from
    /// scratch.
    pub fn affected(&self) -> Option<&AffectedKeys> {
        self.affected.as_ref()
    }

    /// Updates this plan for the peers that differ in `view`. Returns `None` if planning must start
    /// from scratch because their objects may depend on other nodes, which is the case with relays,
    /// nexthop id collisions and conflicts.
    fn replace_changed_peers(mut self, view: &Arc<View>, config: &Config) -> Option<Self> {
        // Transit routes aren't tracked per peer. With WireGuard, each pass reads all peers from
        // the kernel anyway.
        if self.underlay.has_transit()
            || self.desired.has_id_collision
            || !self.view.conflicts().eq(view.conflicts())
        {
            return None;
        }
        // A changed node is in both lists: with its old data, and with its new data.
        let (removed, added) = self.view.differences(view);
        let mut changed = removed.iter().chain(&added);
        if changed.any(|node| view.conflict(&node.name).is_some()) {
            return None;
        }
        let is_peer = |node: &&Node| node.name != self.own.name;
        let mut affected = AffectedKeys::default();
        for node in removed.into_iter().filter(is_peer) {
            affected.add(node, &self.desired);
            self.desired.remove(node);
        }
        for node in added.into_iter().filter(is_peer) {
            let paths = self.desired.add(node, &self.own, &self.underlay, config);
            self.desired
                .peers
                .insert(node.name.as_str().into(), paths.into());
            affected.add(node, &self.desired);
        }
        self.affected = Some(affected);
        self.view = Arc::clone(view);
        // After a new collision, the ids would depend on the order in which the peers were added.
        if self.desired.has_id_collision {
            return None;
        }
        Some(self)
    }
}

impl Desired {
    /// Reverts [`Desired::add`]. No other peer may share addresses with this one.
    fn remove(&mut self, peer: &Node) {
        self.firewall.remove(&peer.endpoints);
        for cidr in &peer.pod_cidrs {
            self.firewall.detoured.remove(cidr);
            self.withheld_subnets.remove(cidr);
        }
        self.remove_node_routes(peer);
        self.tunnel_peers.remove(&peer.name);
        self.untrusted_subnets.remove(&peer.name);
        for device in &mut self.devices {
            device.fdb.remove(&peer.vtep_mac.into());
        }
        let paths = self.peers.remove(peer.name.as_str()).unwrap_or_default();
        for cidr in paths.cidrs() {
            let Some(route) = self.routes.remove(cidr) else {
                continue;
            };
            // The IPv4 and IPv6 routes can share a nexthop, so it may already be gone.
            let Some(nexthop) = self.nexthops.remove(&route.nexthop) else {
                continue;
            };
            if let Interface::Vxlan(number) = nexthop.interface {
                self.devices[number].neighbours.remove(&nexthop.gateway);
            }
        }
    }
}
