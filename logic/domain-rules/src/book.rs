//! The answers that the pods of a node have received.
//!
//! An expired answer stays, for open connections and for the names in flows, until its pod has used up its share of the memory.

mod entry;
mod eviction;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use policy::{Domains, Lookup, Lookups};

use self::entry::{Entry, Resolution};
use crate::answer::Answer;
use crate::grant::{self, Grant, GrantChanges};

/// The bytes for an address of a pod with rules, about 2,000 pairs of a name and an address, and for one whose names only flows need.
const SHARE: usize = 512 << 10;
const SMALL_SHARE: usize = 64 << 10;
/// With this multiple of its share, a pod learns no further address. That happens if open connections use them all.
const MAX_SHARES: usize = 4;
/// How long a refusal mentions an untrusted resolver.
const UNTRUSTED_PERIOD: Duration = Duration::from_secs(300);

/// See the module. A pod with two addresses counts as two.
#[derive(Debug, Default)]
pub struct Book {
    pods: BTreeMap<IpAddr, Pod>,
    /// The pods and addresses whose grants may differ from the written ones.
    changed: BTreeSet<(IpAddr, IpAddr)>,
}

#[derive(Debug, Default)]
struct Pod {
    lists: Vec<Arc<Domains>>,
    /// Its address of the other family. A pod asks for the addresses of both families over one.
    sibling: Option<IpAddr>,
    has_ended: bool,
    entries: BTreeMap<IpAddr, Entry>,
    size: usize,
    next_expiry: Option<Instant>,
    untrusted: Option<(IpAddr, Instant)>,
}

impl Book {
    /// Continues with a grant of an earlier daemon, before [`Self::set_pods`]. Unless it has expired, its TTL begins again.
    pub fn restore(&mut self, grant: &Grant, now: Instant) {
        if let Some((ttl, name)) = grant.ttl_and_name() {
            let expiry =
                (!Domains::is_expired(grant.number)).then(|| now + Duration::from_secs(ttl.into()));
            self.pods.entry(grant.pod).or_default().add(
                grant.address,
                Resolution {
                    names: [name.into()].into(),
                    ttl,
                    received: now,
                    expiry,
                },
            );
        }
    }

    /// Sets the addresses of all pods, each with the names in its rules.
    pub fn set_pods<'a>(
        &mut self,
        pods: impl Iterator<Item = &'a [IpAddr]>,
        lists_of: impl Fn(IpAddr) -> Vec<Arc<Domains>>,
    ) {
        self.pods.values_mut().for_each(|pod| pod.has_ended = true);
        for addresses in pods {
            for own in addresses {
                let (pod, lists) = (self.pods.entry(*own).or_default(), lists_of(*own));
                (pod.has_ended, pod.sibling) = (
                    false,
                    addresses
                        .iter()
                        .copied()
                        .find(|other| other.is_ipv4() != own.is_ipv4()),
                );
                if pod.lists != lists {
                    self.changed
                        .extend(pod.entries.keys().map(|address| (*own, *address)));
                }
                pod.lists = lists;
            }
        }
        self.pods
            .retain(|_, pod| !pod.has_ended || !pod.entries.is_empty());
        for ended in self.pods_with(|pod| pod.has_ended) {
            self.forget_pod(ended);
        }
    }

    /// The address belongs to a new sandbox.
    pub fn forget_pod(&mut self, own: IpAddr) {
        if let Some(pod) = self.pods.get_mut(&own) {
            (pod.size, pod.untrusted) = (0, None);
            pod.entries
                .values_mut()
                .for_each(|entry| entry.resolutions.clear());
            self.changed
                .extend(pod.entries.keys().map(|address| (own, *address)));
        }
    }

    /// Removes addresses for all pods.
    pub fn forget_addresses(&mut self, is_meant: impl Fn(IpAddr) -> bool) {
        for (own, pod) in &mut self.pods {
            for (address, entry) in pod
                .entries
                .iter_mut()
                .filter(|(address, _)| is_meant(**address))
            {
                pod.size -= entry.size();
                entry.resolutions.clear();
                self.changed.insert((*own, *address));
            }
        }
    }

    /// The pods that have rules with names.
    pub fn selected(&self) -> BTreeSet<IpAddr> {
        self.pods_with(|pod| !pod.has_ended && !pod.lists.is_empty())
    }

    /// Adds the answer of a trusted resolver. Returns false if the pod has no room for one of the addresses.
    pub fn learn(&mut self, receiver: IpAddr, answer: &Answer, now: Instant) -> bool {
        let (both, mut fits) = (self.addresses_of(receiver), true);
        for (address, ttl) in answer.addresses.iter().copied() {
            let Some(own) = both.iter().find(|own| own.is_ipv4() == address.is_ipv4()) else {
                continue;
            };
            let Some(pod) = self.pods.get_mut(own) else {
                continue;
            };
            let is_known = || {
                pod.entries.get(&address).is_some_and(|entry| {
                    entry
                        .resolutions
                        .iter()
                        .any(|old| old.names == answer.names)
                })
            };
            if pod.size > MAX_SHARES * pod.share() && !is_known() {
                fits &= pod.lists.is_empty();
                continue;
            }
            pod.add(
                address,
                Resolution {
                    names: Arc::clone(&answer.names),
                    ttl,
                    received: now,
                    expiry: Some(now + Duration::from_secs(ttl.into())),
                },
            );
            self.changed.insert((*own, address));
        }
        fits
    }

    /// Notes the answer of another resolver.
    pub fn distrust(&mut self, receiver: IpAddr, resolver: IpAddr, now: Instant) {
        for own in self.addresses_of(receiver) {
            self.pods
                .entry(own)
                .and_modify(|pod| pod.untrusted = Some((resolver, now)));
        }
    }

    /// Ends the answers whose time is over.
    pub fn expire(&mut self, now: Instant) {
        for (own, pod) in &mut self.pods {
            pod.untrusted
                .take_if(|(_, time)| *time + UNTRUSTED_PERIOD <= now);
            if pod.next_expiry.take_if(|time| *time <= now).is_none() {
                continue;
            }
            for (address, entry) in &mut pod.entries {
                for Resolution { expiry, .. } in &mut entry.resolutions {
                    self.changed.extend(
                        expiry
                            .take_if(|time| *time <= now)
                            .map(|_| (*own, *address)),
                    );
                    pod.next_expiry = pod.next_expiry.into_iter().chain(*expiry).min();
                }
            }
        }
    }

    /// The pods that need [`Self::evict`].
    pub fn overfull(&self) -> BTreeSet<IpAddr> {
        self.pods_with(|pod| pod.size > pod.share())
    }

    /// Frees a quarter of a pod's share. Addresses with open connections keep their grants, and so do those that the pod is about to use.
    pub fn evict(&mut self, own: IpAddr, now: Instant, is_open: impl Fn(IpAddr) -> bool) {
        let Some(pod) = self.pods.get_mut(&own) else {
            return;
        };
        let target = pod.share() / 4 * 3;
        let mut evicted: BTreeMap<IpAddr, BTreeSet<usize>> = BTreeMap::new();
        for candidate in eviction::candidates(&pod.entries, &pod.lists, now, is_open) {
            if pod.size <= target {
                break;
            }
            pod.size -= candidate.size;
            evicted
                .entry(candidate.address)
                .or_default()
                .insert(candidate.position);
        }
        for (address, positions) in evicted {
            pod.entries
                .entry(address)
                .and_modify(|entry| entry.remove(&positions));
            self.changed.insert((own, address));
        }
    }

    /// The difference since the last call.
    pub fn take_changes(&mut self) -> GrantChanges {
        let mut changes = GrantChanges::default();
        for (own, address) in mem::take(&mut self.changed) {
            let Some(pod) = self.pods.get_mut(&own) else {
                continue;
            };
            let Some(entry) = pod.entries.get_mut(&address) else {
                continue;
            };
            let wanted = entry.grants(&pod.lists);
            let written = mem::replace(&mut entry.written, wanted.keys().copied().collect());
            let grant = |number: &u64, comment| Grant {
                pod: own,
                address,
                number: *number,
                comment,
            };
            changes.removed.extend(
                written
                    .iter()
                    .filter(|number| !wanted.contains_key(number))
                    .map(|number| grant(number, String::new())),
            );
            changes.added.extend(
                wanted
                    .iter()
                    .filter(|(number, _)| !written.contains(number))
                    .map(|(number, (ttl, name))| grant(number, grant::comment(*ttl, name))),
            );
            if entry.resolutions.is_empty() {
                pod.entries.remove(&address);
            }
        }
        changes
    }

    /// The same for a kernel without any grant.
    pub fn take_all(&mut self) -> GrantChanges {
        for (own, pod) in &mut self.pods {
            pod.entries
                .values_mut()
                .for_each(|entry| entry.written.clear());
            self.changed
                .extend(pod.entries.keys().map(|address| (*own, *address)));
        }
        self.take_changes()
    }

    /// The names that count for an open connection.
    pub fn names(&self, own: IpAddr, address: IpAddr) -> Vec<Arc<str>> {
        self.pods
            .get(&own)
            .and_then(|pod| pod.entries.get(&address))
            .iter()
            .flat_map(|entry| entry.names())
            .cloned()
            .collect()
    }

    /// What is known about a new connection.
    pub fn lookup(&self, own: IpAddr, address: IpAddr) -> Lookup {
        let Some(pod) = self.pods.get(&own) else {
            return Lookup::default();
        };
        let lookup = pod
            .entries
            .get(&address)
            .map(|entry| entry.short_lookup(&pod.lists))
            .unwrap_or_default();
        Lookup {
            untrusted_resolver: pod
                .untrusted_resolver()
                .filter(|_| lookup.names.is_empty() || lookup.is_expired),
            ..lookup
        }
    }

    /// All that a pod has resolved.
    pub fn lookups(&self, own: IpAddr) -> Lookups {
        self.pods
            .get(&own)
            .map_or_else(Lookups::default, |pod| Lookups {
                addresses: pod
                    .entries
                    .iter()
                    .map(|(address, entry)| (*address, entry.lookup()))
                    .collect(),
                untrusted_resolver: pod.untrusted_resolver(),
            })
    }

    /// The addresses of the pod that has this one; none if it has ended.
    pub fn addresses_of(&self, own: IpAddr) -> Vec<IpAddr> {
        self.pods
            .get(&own)
            .filter(|pod| !pod.has_ended)
            .iter()
            .flat_map(|pod| pod.sibling.into_iter().chain([own]))
            .collect()
    }

    fn pods_with(&self, is_meant: impl Fn(&Pod) -> bool) -> BTreeSet<IpAddr> {
        self.pods
            .iter()
            .filter(|(_, pod)| is_meant(pod))
            .map(|(own, _)| *own)
            .collect()
    }
}

impl Pod {
    fn add(&mut self, address: IpAddr, resolution: Resolution) {
        self.next_expiry = self.next_expiry.into_iter().chain(resolution.expiry).min();
        self.size += self.entries.entry(address).or_default().add(resolution);
    }

    fn share(&self) -> usize {
        if self.lists.is_empty() {
            SMALL_SHARE
        } else {
            SHARE
        }
    }

    fn untrusted_resolver(&self) -> Option<IpAddr> {
        self.untrusted
            .filter(|_| !self.lists.is_empty())
            .map(|(resolver, _)| resolver)
    }
}
