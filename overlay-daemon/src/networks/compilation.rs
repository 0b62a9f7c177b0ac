//! Passes only changed residents to the compiler, so that container startup time does not depend on
//! the cluster's size.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use cni::networks::{DEFAULT, Networks};
use itertools::{EitherOrBoth, Itertools};
use policy::Changes;
use policy::isolation::{self, Isolation, Topology};

use super::ledger::Ledger;
use super::segment::{BridgePort, BridgePorts};
use crate::names::outputs::LocalResident;
use crate::names::residents::{Resident, Residents};

/// The compiler, and the residents last passed to it.
#[derive(Debug, Default)]
pub(super) struct Compilation {
    pub isolation: Isolation,
    /// The residents of the other nodes, by node.
    remote: BTreeMap<String, Arc<Residents>>,
    local: BTreeMap<IpAddr, CompiledResident>,
    ports: Arc<BridgePorts>,
    /// Whether `local` has changed since `ports` was computed.
    are_ports_outdated: bool,
}

/// A local resident, as last passed to the compiler.
#[derive(Debug, PartialEq, Eq)]
struct CompiledResident {
    local: Arc<LocalResident>,
    /// The nodes that have not acknowledged this resident's networks. Only nodes with residents of
    /// their own are included.
    unaware_nodes: BTreeSet<String>,
}

impl Compilation {
    /// Whether the cluster has no resident.
    pub fn is_empty(&self) -> bool {
        self.remote.is_empty() && self.local.is_empty()
    }

    /// Compiles the rules for the current residents. Returns the difference since the last call.
    pub fn take_changes(&mut self, topology: Topology) -> Changes {
        let changes = self.isolation.take_changes(topology);
        if self.are_ports_outdated || !changes.is_empty() {
            self.ports = Arc::new(self.current_ports());
            self.are_ports_outdated = false;
        }
        changes
    }

    /// The local residents' bridge ports, as of the last [`Self::take_changes`].
    pub fn ports(&self) -> Arc<BridgePorts> {
        Arc::clone(&self.ports)
    }

    /// Returns the bridge port of each local resident, with its class under the current rules.
    /// Residents with the same rules share their egress and ingress chains, so the names of these
    /// two chains identify the class.
    fn current_ports(&self) -> BridgePorts {
        let rules = self.isolation.rules();
        let mut ports = BridgePorts::new();
        for (&address, CompiledResident { local, .. }) in &self.local {
            let chains = [&rules.egress, &rules.ingress]
                .map(|chains| chains.get(&address).map_or("", |chain| chain.as_str()));
            let port = BridgePort {
                class: chains.join("-"),
                local: Arc::clone(local),
            };
            ports.insert(local.port.clone(), port);
        }
        ports
    }

    /// Replaces all residents with the other nodes' residents from `remote` and the local ones from
    /// `ledger`.
    pub fn set_residents(&mut self, remote: BTreeMap<String, Arc<Residents>>, ledger: &Ledger) {
        let local = local_residents(ledger, &remote);
        let mut changed: BTreeSet<IpAddr> = differences(&self.local, &local).copied().collect();
        if !changed.is_empty() {
            self.are_ports_outdated = true;
        }
        let no_residents = Arc::new(Residents::new());
        for node in differences(&self.remote, &remote) {
            let old = self.remote.get(node).unwrap_or(&no_residents);
            let new = remote.get(node).unwrap_or(&no_residents);
            changed.extend(differences(old, new));
        }
        self.remote = remote;
        self.local = local;
        for address in changed {
            let resident = self.resident(address);
            self.isolation.set_resident(address, resident);
        }
    }

    /// The resident with an address, in the compiler's form. A local resident takes precedence over
    /// a remote one.
    fn resident(&self, address: IpAddr) -> Option<isolation::Resident> {
        if let Some(compiled) = self.local.get(&address) {
            return Some(isolation::Resident {
                is_local: true,
                unaware_nodes: compiled.unaware_nodes.clone(),
                ..for_compiler(&compiled.local.resident)
            });
        }
        self.remote
            .values()
            .find_map(|residents| residents.get(&address))
            .map(for_compiler)
    }
}

/// The ledger's residents, each with the nodes that must not reach it yet.
fn local_residents(
    ledger: &Ledger,
    remote: &BTreeMap<String, Arc<Residents>>,
) -> BTreeMap<IpAddr, CompiledResident> {
    let compiled = ledger.residents().iter().map(|(&address, local)| {
        // A wrong connection requires an outdated resident record, so nodes without residents don't
        // matter.
        let unaware_nodes = ledger
            .unaware_nodes(address)
            .filter(|node| remote.contains_key(*node));
        let resident = CompiledResident {
            local: Arc::clone(local),
            unaware_nodes: unaware_nodes.cloned().collect(),
        };
        (address, resident)
    });
    compiled.collect()
}

/// The keys that were added, removed or changed. Clones of an `Arc` compare equal without comparing
/// their content.
fn differences<'a, K: Ord, V: Eq>(
    old: &'a BTreeMap<K, V>,
    new: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = &'a K> {
    let pairs = old
        .iter()
        .merge_join_by(new, |(old, _), (new, _)| old.cmp(new));
    pairs.filter_map(|pair| match pair {
        EitherOrBoth::Both((_, old), (_, new)) if old == new => None,
        pair => Some(pair.into_left().0),
    })
}

/// Converts a resident to the compiler's form, treating it as remote.
fn for_compiler(Resident { networks, attached }: &Resident) -> isolation::Resident {
    let others = |networks: &Networks| {
        let names = networks.names().filter(|name| *name != DEFAULT);
        names.map(str::to_owned).collect()
    };
    isolation::Resident {
        networks: others(networks),
        is_in_default: networks.contains(DEFAULT),
        attached: others(attached),
        ports: attached
            .lists()
            .map(|(name, list)| (name.to_owned(), list.clone()))
            .collect(),
        is_attached_to_default: attached.contains(DEFAULT),
        is_internal: networks.are_internal(),
        ..isolation::Resident::default()
    }
}
