//! Derives the hidden Nodes and their relays from the Nodes, so that all nodes agree on them before
//! the first packet.
//!
//! A control-plane Node with a public address that is not in `trusted_networks` is a *hub*. If there
//! is one, each worker with a private address is hidden, unless it is in a hub's region. The hubs
//! are the relays. The control plane is never hidden, so no node needs a tunnel to reach it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use base::IpFamily;
use gossip::NodeId;
use gossip::transit::is_private;
use itertools::Itertools;
use node_api::config::Config;
use node_api::names::transit_id;
use node_api::status::{About, Warning};
use node_api::trust::Trust;
use node_api::{Node, Severity};

use super::{NodeData, NodeSet, USES_RELAYS};
use crate::membership::Membership;
use crate::membership::sites::{NodesBehindNat, Transit, TransitNode};

/// Each relay adds a lane to probe for every pair of hidden nodes.
const MAX_RELAYS: usize = 5;

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::membership::kubernetes) struct NatLayout {
    /// The region of each hub, by name.
    hubs: BTreeMap<String, Option<Box<str>>>,
    /// Whether the cluster had a hub, and has no control-plane Node now. Deleting that Node or its
    /// label does not take the workers out from behind their routers.
    has_lost_hubs: bool,
    /// `None` unless a Node is hidden and this node has a Node.
    transit: Option<Arc<Transit>>,
    peers: Arc<NodesBehindNat>,
    warnings: Vec<Warning>,
}

impl NatLayout {
    pub fn describe(&self, membership: &mut Membership) {
        membership.transit.clone_from(&self.transit);
        membership.behind_nat = Arc::clone(&self.peers);
        membership.warnings.extend(self.warnings.iter().cloned());
        if self.transit.as_ref().is_some_and(|it| it.own.is_hidden) {
            membership.known_addresses.is_hidden = true;
            let note = "this Node is taken to be behind NAT: it connects out to its peers, or reaches them through the control plane";
            membership.notes.push(note.to_owned());
        }
    }

    /// Whether the layout can differ after a change to these Nodes, whatever their new state is.
    pub(super) fn depends_on(&self, changed: &[String]) -> bool {
        let has_hidden_nodes = self.transit.is_some() || !self.peers.hidden.is_empty();
        has_hidden_nodes
            || self.has_lost_hubs
            || changed.iter().any(|name| self.hubs.contains_key(name))
    }

    pub(super) fn hides(&self, entry: &NodeData, config: &Config) -> bool {
        let is_with_hub = entry.region.is_some() && self.hubs.values().contains(&entry.region);
        (self.has_lost_hubs || !self.hubs.is_empty())
            && !entry.is_control_plane
            && !is_with_hub
            && entry.outer_address(config).is_some_and(is_private)
    }
}

impl NodeData {
    /// The address that other sites would dial. It is known before the Node's daemon starts.
    fn outer_address(&self, config: &Config) -> Option<IpAddr> {
        let mut external = self.addresses.other.iter().copied();
        let external = external.find(|ip| config.public_address.is_some() && !is_private(*ip));
        // The daemon will prefer IPv4.
        let internal = self
            .addresses
            .preferred
            .iter()
            .min_by_key(|ip| ip.is_ipv6());
        let own = self.node.endpoints.first().or(internal);
        external.or(own.or(self.addresses.other.first()).copied())
    }

    fn is_hub(&self, config: &Config) -> bool {
        let is_public = |ip: IpAddr| !is_private(ip) && !Trust::new(config, &[ip], &[]).covers(ip);
        self.is_control_plane && self.outer_address(config).is_some_and(is_public)
    }

    /// False for a Node whose daemon is older, has not started yet, or lacks IPv6 in its tunnels.
    fn uses_relays(&self) -> bool {
        let mut capabilities = self.capabilities.iter().flat_map(|list| list.split(','));
        self.node.tunnel_keys.is_some() && capabilities.any(|name| name == USES_RELAYS)
    }
}

impl NodeSet {
    /// `peers` are the other valid Nodes, with the addresses that this node dials.
    pub(super) fn nat_layout(&self, peers: &[Arc<Node>], config: &Config) -> NatLayout {
        let mut layout = NatLayout::default();
        // A hidden node must encrypt all its traffic.
        if !config.allows_relays() || config.tunnel_obstacle(false).is_some() {
            return layout;
        }
        let hubs = self.0.iter().filter(|(_, entry)| entry.is_hub(config));
        layout.hubs = hubs
            .map(|(name, hub)| (name.clone(), hub.region.clone()))
            .collect();
        layout.has_lost_hubs = self
            .0
            .get(&config.node_name)
            .is_some_and(NodeData::uses_relays)
            && !self.0.values().any(|entry| entry.is_control_plane);
        if !self.0.values().any(|entry| layout.hides(entry, config)) {
            return layout;
        }
        let owners = self.owners_of_internal_addresses();
        let mut behind_nat = NodesBehindNat::default();
        for peer in peers {
            let entry = &self.0[&peer.name];
            if layout.hides(entry, config) {
                behind_nat.hidden.insert(peer.name.clone());
            } else if peer.endpoints != entry.node.endpoints {
                // An address of several Nodes must not lead to whichever claims it last.
                let is_inner = |ip: &IpAddr| {
                    !peer.endpoints.contains(ip) && owners.get(ip).is_some_and(|it| it.len() == 1)
                };
                let inner = entry.node.endpoints.iter().copied().filter(is_inner);
                behind_nat
                    .inner_addresses
                    .insert(peer.name.clone(), inner.collect());
            }
        }
        layout.peers = Arc::new(behind_nat);
        layout.transit = self.transit(&layout, peers, config).map(Arc::new);
        let shared = owners.iter().find(|(_, names)| names.len() > 1);
        layout
            .warnings
            .extend(shared.map(|(ip, names)| shared_address(*ip, names)));
        layout
    }

    fn transit(&self, layout: &NatLayout, peers: &[Arc<Node>], config: &Config) -> Option<Transit> {
        let own = self.0.get(&config.node_name)?;
        let mut transit = Transit::default();
        let entries = peers.iter().map(|peer| &self.0[&peer.name]);
        // All nodes must choose the same relays, so go through the Nodes in the order of their names.
        for entry in entries.merge_by([own], |a, b| a.node.name <= b.node.name) {
            let name = &entry.node.name;
            let node = TransitNode {
                id: NodeId(transit_id(name)),
                is_hidden: layout.hides(entry, config),
            };
            if *name == config.node_name {
                transit.own = node;
            } else if entry.uses_relays() {
                transit.peers.insert(name.clone(), node);
            } else {
                continue;
            }
            if let [only] = entry.node.endpoints[..] {
                transit.only_family.insert(node.id, IpFamily::of(only));
            }
            let is_relay = layout.hubs.contains_key(name) && entry.uses_relays();
            if is_relay && transit.relays.len() < MAX_RELAYS {
                transit.relays.insert(node.id, name.clone());
            }
        }
        Some(transit)
    }

    /// The names of the Nodes that have each InternalIP, except Nodes that are gone.
    fn owners_of_internal_addresses(&self) -> BTreeMap<IpAddr, Vec<&str>> {
        let mut owners: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (name, entry) in self.0.iter().filter(|(_, entry)| !entry.is_gone) {
            for ip in entry.addresses.preferred.iter().unique() {
                owners.entry(*ip).or_default().push(name.as_str());
            }
        }
        owners
    }
}

fn shared_address(ip: IpAddr, names: &[&str]) -> Warning {
    Warning::new(
        About::ADDRESSES,
        Severity::Warning,
        format!(
            "the Nodes {} have the same InternalIP {ip}, which is not supported, even in different LANs",
            names.join(" and ")
        ),
        "give one of them another address, and restart its kubelet",
    )
}

#[cfg(test)]
mod tests;
