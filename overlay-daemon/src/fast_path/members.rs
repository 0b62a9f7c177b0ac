//! What the programs know about open pairs, as a copy of their maps.
//!
//! The feature `networks` supplies the classes, and the `lease` thread the pods and the routes. Each
//! change is in force when its method returns.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use aya::maps::MapError;
use ipnetwork::IpNetwork;
use node_api::error_chain;
use parking_lot::{Mutex, MutexGuard};
use policy::isolation::{Class, DEFAULT_CLASS, PairChanges};

use super::member_maps::{Forwarded, Hop, Lease, LocalPod, MemberMaps, Port};
use super::obstacle::Obstacle;
use crate::system::waker::Waker;

/// A shared handle to the [`Members`].
#[derive(Clone, Default)]
pub struct SharedMembers(Arc<Mutex<Members>>);

#[derive(Default)]
pub(super) struct Members {
    /// The maps, and the waker of the `lease` thread. `None` until the programs are loaded.
    kernel: Option<(MemberMaps, Waker)>,
    /// Whether the classes agree with the kernel's rules.
    has_classes: bool,
    classes: BTreeMap<IpAddr, Class>,
    pairs: BTreeSet<[Class; 2]>,
    unaware_subnets: Vec<IpNetwork>,
    pods: BTreeMap<IpAddr, LocalPod>,
    hops: BTreeMap<IpNetwork, Hop>,
    lease: Lease,
    /// The number of calls to [`Self::revoke`].
    revocations: u64,
    /// Why the maps differ from this copy. They stay out of use from then on.
    failure: Option<String>,
}

impl SharedMembers {
    /// Follows a change of the networks' rules. `None` revokes the lease until the next call.
    pub fn set_classes(&self, changes: Option<PairChanges>) {
        let mut members = self.lock();
        let unaware_subnets = changes.as_ref().map(|changes| &changes.unaware_subnets);
        if unaware_subnets != members.has_classes.then_some(&members.unaware_subnets) {
            members.revoke();
        }
        members.has_classes = changes.is_some();
        if let Some(changes) = changes {
            members.change_classes(changes);
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Members> {
        self.0.lock()
    }
}

impl Members {
    /// Fills the maps with the classes that have arrived before the programs were loaded.
    pub fn load(&mut self, maps: MemberMaps, waker: Waker) {
        self.kernel = Some((maps, waker));
        let changes = PairChanges {
            classes: std::mem::take(&mut self.classes),
            pairs: Some(std::mem::take(&mut self.pairs)),
            unaware_subnets: self.unaware_subnets.clone(),
        };
        self.change_classes(changes);
    }

    fn change_classes(&mut self, changes: PairChanges) {
        self.unaware_subnets = changes.unaware_subnets;
        let Some(pairs) = changes.pairs else {
            return;
        };
        let old = std::mem::take(&mut self.pairs);
        for &pair in old.difference(&pairs) {
            self.write(|maps| maps.set_pair(pair, false));
        }
        for (address, class) in changes.classes {
            if class == DEFAULT_CLASS {
                self.classes.remove(&address);
            } else {
                self.classes.insert(address, class);
            }
            self.write_member(address);
        }
        for &pair in pairs.difference(&old) {
            self.write(|maps| maps.set_pair(pair, true));
        }
        self.pairs = pairs;
    }

    pub fn set_pods(&mut self, pods: BTreeMap<IpAddr, LocalPod>) {
        let old = std::mem::replace(&mut self.pods, pods);
        let addresses: BTreeSet<IpAddr> = old.keys().chain(self.pods.keys()).copied().collect();
        for address in addresses {
            let (before, after) = (old.get(&address), self.pods.get(&address));
            if before == after {
                continue;
            }
            let [before, after] = [before, after].map(|pod| -> BTreeSet<Port> {
                pod.iter().flat_map(|pod| &pod.published).copied().collect()
            });
            for &port in before.symmetric_difference(&after) {
                self.write(|maps| maps.set_published(address, port, after.contains(&port)));
            }
            self.write_member(address);
        }
    }

    pub fn set_hops(&mut self, mut hops: BTreeMap<IpNetwork, Hop>) {
        hops.retain(|subnet, _| !self.unaware_subnets.contains(subnet));
        let old = std::mem::take(&mut self.hops);
        for &subnet in old
            .keys()
            .chain(hops.keys().filter(|subnet| !old.contains_key(subnet)))
        {
            if old.get(&subnet) != hops.get(&subnet) {
                self.write(|maps| maps.set_hop(subnet, hops.get(&subnet)));
            }
        }
        self.hops = hops;
    }

    /// Ends the lease at once. The `lease` thread reads the routes again before it grants another.
    pub fn revoke(&mut self) {
        self.revocations += 1;
        self.lease = Lease::default();
        if let Some((maps, waker)) = &mut self.kernel {
            // Writing an array's only element cannot fail.
            let _ = maps.set_lease(self.lease);
            waker.wake();
        }
    }

    pub fn revocations(&self) -> u64 {
        self.revocations
    }

    /// Fails if the maps cannot be trusted.
    pub fn check(&self) -> Result<(), Obstacle> {
        match &self.failure {
            Some(cause) => Err(Obstacle::Unreadable(cause.clone())),
            None if self.has_classes => Ok(()),
            None => Err(Obstacle::NoNetworkRules),
        }
    }

    /// Grants a lease, unless [`Self::revocations`] has changed since its examination began.
    pub fn grant(&mut self, lease: Lease, revocations: u64) {
        if revocations == self.revocations {
            self.lease = lease;
            self.write(|maps| maps.set_lease(lease));
        }
    }

    pub fn has_open_pairs(&self) -> bool {
        self.lease.has_open_pairs
    }

    pub fn packets(&self, kind: Forwarded) -> Option<u64> {
        self.kernel.as_ref()?.0.packets(kind).ok()
    }

    /// Whether the programs forward packets between these addresses while they have the lease.
    pub fn is_open(&self, ends: [IpAddr; 2]) -> bool {
        let is_local = |address: &IpAddr| self.pods.contains_key(address);
        let is_remote = |address: &IpAddr| self.hops.keys().any(|subnet| subnet.contains(*address));
        let mut classes = ends.map(|address| self.class(address));
        classes.sort_unstable();
        ends[0] != ends[1]
            && ends.iter().any(is_local)
            && (classes == [DEFAULT_CLASS; 2] || self.pairs.contains(&classes))
            && ends.iter().all(|end| is_local(end) || is_remote(end))
    }

    /// Whether the host translates a published port to this one, which then stays on the slow path.
    pub fn is_published(&self, address: IpAddr, port: Port) -> bool {
        let pod = self.pods.get(&address);
        pod.is_some_and(|pod| pod.published.binary_search(&port).is_ok())
    }

    fn class(&self, address: IpAddr) -> Class {
        self.classes.get(&address).copied().unwrap_or(DEFAULT_CLASS)
    }

    fn write_member(&mut self, address: IpAddr) {
        let class = self.class(address);
        let pod = self.pods.get(&address).cloned();
        self.write(|maps| maps.set_member(address, class, pod.as_ref()));
    }

    fn write(&mut self, change: impl FnOnce(&mut MemberMaps) -> Result<(), MapError>) {
        if let Some((maps, _)) = &mut self.kernel
            && let Err(error) = change(maps)
            && self.failure.is_none()
        {
            let cause = error_chain(&error);
            self.failure = Some(format!(
                "an eBPF map could not be written ({cause}); restart the daemon"
            ));
            self.revoke();
        }
    }
}
