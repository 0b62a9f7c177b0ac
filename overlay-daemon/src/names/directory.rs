//! All nodes' names and network members, for lookups from any thread.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Arc;

use base::Protocol;
use cni::networks::Networks;
use names::{Index, NodeTable};
use parking_lot::RwLock;
use tokio::sync::watch;

use super::members::{self, Member, Members};

/// The output of the feature: `state.shared::<Directory>()`. Clones share the content.
#[derive(Clone, Debug, Default)]
pub struct Directory(Arc<RwLock<Content>>);

#[derive(Debug, Default)]
pub struct Content {
    /// The tables of this node and of its peers.
    pub index: Index,
    /// Whether a name missing from `index` is known not to exist. Set once each peer's first table
    /// has arrived or is overdue.
    pub is_complete: bool,
    /// The members of each node that has any. Unlike its names, they stay valid while the node is
    /// down.
    members: BTreeMap<String, Arc<Members>>,
    member_changes: watch::Sender<()>,
}

impl Content {
    /// Adds or replaces the entry of a node.
    pub fn insert(&mut self, node: &str, entry: NodeTable) {
        // Members are described by the essential records, which take priority when a table is full.
        // A node may only publish addresses in its own CIDRs.
        let records = || entry.table.essential_records();
        let has_same_members = self.index.get(node).is_some_and(|former| {
            former.cidrs == entry.cidrs && former.table.essential_records().eq(records())
        });
        if !has_same_members {
            let members = members::decode(records().filter(|record| entry.owns(record.address)));
            self.set_members(node, members);
        }
        self.index.insert(node, entry);
    }

    pub fn remove(&mut self, node: &str) {
        self.set_members(node, Members::new());
        self.index.remove(node);
    }

    /// The members of networks, by node.
    pub fn members(&self) -> &BTreeMap<String, Arc<Members>> {
        &self.members
    }

    /// The member with an address, on any node. `None` for an address that is only in the default
    /// network.
    pub fn member(&self, address: IpAddr) -> Option<&Member> {
        self.members
            .values()
            .find_map(|members| members.get(&address))
    }

    /// The networks of the container with an address.
    pub fn networks(&self, address: IpAddr) -> Networks {
        match self.member(address) {
            Some(member) => member.networks.clone(),
            None => Networks::default(),
        }
    }

    /// Whether a common network allows a connection to this port; `None` if the source is in none of
    /// the destination's networks. The lists of all members on both ends' nodes apply.
    pub fn allows_port(
        &self,
        source: IpAddr,
        destination: IpAddr,
        port: Option<(Protocol, u16)>,
    ) -> Option<bool> {
        let has_end =
            |node: &&Arc<Members>| [source, destination].iter().any(|it| node.contains_key(it));
        let members = self
            .members
            .values()
            .filter(has_end)
            .flat_map(|it| it.values());
        let allows = |network: &str| {
            let mut lists = members.clone().filter_map(|it| it.attached.ports(network));
            lists.all(|list| port.is_some_and(|(protocol, port)| list.contains(protocol, port)))
        };
        let networks = self.networks(source);
        let attached = self
            .member(destination)
            .cloned()
            .unwrap_or_default()
            .attached;
        let common = attached.names().filter(|name| networks.contains(name));
        common.map(allows).max()
    }

    /// Drops an address that is limited to some ports, if the list has an unlimited one of a
    /// container with the same networks. A client picks any address, and would hang on that one.
    pub fn prefer_unlimited(&self, mut addresses: Vec<IpAddr>) -> Vec<IpAddr> {
        let is_limited = |Member { attached, .. }: &Member| {
            attached.names().all(|name| attached.ports(name).is_some())
        };
        let members = addresses.iter().filter_map(|address| self.member(*address));
        let unlimited: Vec<&Member> = members.filter(|it| !is_limited(it)).collect();
        if !unlimited.is_empty() {
            let has_better =
                |it: &Member| unlimited.iter().any(|other| other.networks == it.networks);
            addresses.retain(|it| {
                self.member(*it)
                    .is_none_or(|it| !is_limited(it) || !has_better(it))
            });
        }
        addresses
    }

    /// Reports the changes of [`Self::members`].
    pub fn watch_members(&self) -> watch::Receiver<()> {
        self.member_changes.subscribe()
    }

    /// Replaces the members of a node, and notifies the watchers if they differ.
    fn set_members(&mut self, node: &str, members: Members) {
        let is_unchanged = match self.members.get(node) {
            Some(former) => **former == members,
            None => members.is_empty(),
        };
        if is_unchanged {
            return;
        }
        if members.is_empty() {
            self.members.remove(node);
        } else {
            self.members.insert(node.to_owned(), members.into());
        }
        self.member_changes.send_replace(());
    }
}

impl Directory {
    /// A consistent view. The view blocks changes, so it must not be held across an `await`.
    pub fn read(&self) -> impl Deref<Target = Content> {
        self.0.read()
    }

    /// Modifies the content. Only for use by this feature and by tests.
    pub fn update<T>(&self, update: impl FnOnce(&mut Content) -> T) -> T {
        update(&mut self.0.write())
    }
}
