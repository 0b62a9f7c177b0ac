//! All nodes' names and network residents, for lookups from any thread.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Arc;

use base::Protocol;
use cni::networks::Networks;
use names::{ESSENTIAL, Index, NodeTable, Record, Table};
use parking_lot::RwLock;
use tokio::sync::watch;

use super::residents::{self, Reach, Resident, Residents};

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
    /// The residents of each node that has any. Unlike its names, they stay valid while the node is
    /// down.
    residents: BTreeMap<String, Arc<Residents>>,
    resident_changes: watch::Sender<()>,
}

impl Content {
    /// Adds or replaces the entry of a node.
    pub fn insert(&mut self, node: &str, entry: NodeTable) {
        let none = NodeTable::default();
        let changed = changed_residents(self.index.get(node).unwrap_or(&none), &entry);
        // A node may only publish addresses in its own CIDRs.
        let is_wanted = |it: &Record| changed.contains(&it.address) && entry.owns(it.address);
        if !changed.is_empty() {
            let residents = residents::decode(entry.table.essential_records().filter(is_wanted));
            self.replace_residents(node, &changed, residents);
        }
        self.index.insert(node, entry);
    }

    pub fn remove(&mut self, node: &str) {
        if self.residents.remove(node).is_some() {
            self.resident_changes.send_replace(());
        }
        self.index.remove(node);
    }

    /// The residents of networks, by node.
    pub fn residents(&self) -> &BTreeMap<String, Arc<Residents>> {
        &self.residents
    }

    /// The resident with an address, on any node. `None` for an address that is only in the default
    /// network.
    pub fn resident(&self, address: IpAddr) -> Option<&Resident> {
        self.residents
            .values()
            .find_map(|residents| residents.get(&address))
    }

    /// The networks of the container with an address.
    pub fn networks(&self, address: IpAddr) -> Networks {
        match self.resident(address) {
            Some(resident) => resident.networks.clone(),
            None => Networks::default(),
        }
    }

    /// Whether the port lists on both addresses' nodes allow a connection to `port`. Returns `None` if
    /// the source is in none of the destination's networks.
    pub fn allows_port(
        &self,
        source: IpAddr,
        destination: IpAddr,
        port: Option<(Protocol, u16)>,
    ) -> Option<bool> {
        let ends = [source, destination];
        let [client, server] = ends.map(|it| self.resident(it).cloned().unwrap_or_default());
        let allows = |node: &Arc<Residents>| {
            let lists = residents::lists(node);
            let mut shared = client
                .shared_networks(&server.networks)
                .filter_map(|it| lists.get(it));
            client.reach(&server, |it| lists.contains_key(it)) == Reach::AllPorts
                || port.is_some_and(|(protocol, port)| shared.any(|it| it.contains(protocol, port)))
        };
        let has_end = |node: &&Arc<Residents>| ends.iter().any(|it| node.contains_key(it));
        let has_network = client.reach(&server, |_| false) != Reach::Nothing;
        has_network.then(|| self.residents.values().filter(has_end).all(allows))
    }

    /// Removes the addresses of the containers that share only some of the networks that another
    /// one shares with the client. A project's own `api` then wins over those of other projects,
    /// which only share a proxy's network. The client's `own` addresses don't hide its peers.
    pub fn prefer_closest(
        &self,
        client: &Networks,
        own: &[IpAddr],
        addresses: Vec<IpAddr>,
    ) -> Vec<IpAddr> {
        if client.names().len() == 1 {
            return addresses;
        }
        let in_default_network = Resident::default();
        let shared = addresses.iter().map(|address| {
            let resident = self.resident(*address).unwrap_or(&in_default_network);
            resident.shared_networks(client).collect()
        });
        let shared: Vec<BTreeSet<&str>> = shared.collect();
        let others = addresses
            .iter()
            .zip(&shared)
            .filter(|(it, _)| !own.contains(it));
        let distinct: BTreeSet<_> = others.map(|(_, networks)| networks).collect();
        let has_closer = |networks: &BTreeSet<&str>| {
            distinct
                .iter()
                .any(|other| other.len() > networks.len() && other.is_superset(networks))
        };
        let closest = addresses
            .iter()
            .zip(&shared)
            .filter(|(_, networks)| !has_closer(networks));
        closest.map(|(address, _)| *address).collect()
    }

    /// Removes the addresses that only accept some ports, if there is a better choice: an address
    /// in `addresses` that accepts all ports, and whose container is in the same networks. A client
    /// picks an arbitrary address, and its connection would hang if that address didn't accept the
    /// port.
    pub fn prefer_unlimited(&self, mut addresses: Vec<IpAddr>) -> Vec<IpAddr> {
        let is_limited = |Resident { attached, .. }: &Resident| {
            attached.names().all(|name| attached.ports(name).is_some())
        };
        let residents = addresses
            .iter()
            .filter_map(|address| self.resident(*address));
        let unlimited: Vec<&Resident> = residents.filter(|it| !is_limited(it)).collect();
        if !unlimited.is_empty() {
            let has_better =
                |it: &Resident| unlimited.iter().any(|other| other.networks == it.networks);
            addresses.retain(|it| {
                self.resident(*it)
                    .is_none_or(|it| !is_limited(it) || !has_better(it))
            });
        }
        addresses
    }

    /// Reports the changes of [`Self::residents`].
    pub fn watch_residents(&self) -> watch::Receiver<()> {
        self.resident_changes.subscribe()
    }

    /// Replaces a node's residents at `addresses` with `new`, and notifies the watchers if any
    /// resident has changed.
    fn replace_residents(&mut self, node: &str, addresses: &BTreeSet<IpAddr>, new: Residents) {
        let residents = self.residents.entry(node.to_owned()).or_default();
        if addresses.iter().any(|it| residents.get(it) != new.get(it)) {
            let residents = Arc::make_mut(residents);
            residents.retain(|address, _| !addresses.contains(address));
            residents.extend(new);
            self.resident_changes.send_replace(());
        }
        if residents.is_empty() {
            self.residents.remove(node);
        }
    }
}

/// Returns the addresses whose residents may differ between the old and the new table of a node.
/// Only the essential records are compared, because they are the ones that describe residents.
fn changed_residents(old: &NodeTable, new: &NodeTable) -> BTreeSet<IpAddr> {
    let nothing = Table::default();
    let mut addresses = BTreeSet::new();
    for (one, other) in [(old, new), (new, old)] {
        // If the node's CIDRs changed, any record may have become valid or invalid, so treat every
        // record as changed.
        let common = if old.cidrs == new.cidrs {
            &other.table
        } else {
            &nothing
        };
        let missing = one.table.records_missing_in(common);
        let essential = missing.filter(|record| record.name.starts_with(ESSENTIAL));
        addresses.extend(essential.map(|record| record.address));
    }
    addresses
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

#[cfg(test)]
mod tests {
    use names::Origin;
    use proptest::prelude::*;

    use super::*;

    const NAMES: [&str; 5] = [
        "-.a.-attached",
        "-.a.-internal",
        "-.b.-sibling",
        "-.x",
        "web",
    ];

    proptest! {
        #[test]
        fn residents_depend_only_on_the_last_entry(
            entries in prop::collection::vec(
                (30..=31_u8, prop::collection::vec((0..NAMES.len(), 0..4_u8), 0..8)),
                1..6,
            ),
        ) {
            let mut content = Content::default();
            let mut changes = content.watch_residents();
            for (prefix, records) in entries {
                let records = records.into_iter().map(|(name, last)| Record {
                    name: NAMES[name],
                    address: [10, 32, 0, last].into(),
                    origin: Origin::Manual,
                });
                let entry = NodeTable {
                    cidrs: vec![format!("10.32.0.0/{prefix}").parse().unwrap()],
                    is_hidden: false,
                    table: Table::new(records).0.into(),
                };
                let expected = residents::decode(entry.records());
                let before = content.residents().clone();
                changes.mark_unchanged();
                content.insert("n1", entry);
                let found = content.residents().get("n1").map(|residents| &**residents);
                assert_eq!(found, Some(&expected).filter(|it| !it.is_empty()));
                assert_eq!(changes.has_changed().unwrap(), before != *content.residents());
            }
        }
    }
}
