//! The DNS answers that a node's pods have received, and the grants derived from them.
//!
//! [`AnswerStore::learn`] stores each address of an answer as a resolution of the receiving pod.
//! Each change marks its (pod, address) pair as changed, and [`AnswerStore::take_changes`] compares
//! those pairs' grants with the grants in the kernel. In the signatures, `own` is a pod's own
//! address, and `address` is one that it resolved.
//!
//! Expired answers are kept until the pod has used up its share of memory, because open connections
//! and the names in flows still need them.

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

use self::entry::{Resolution, ResolvedAddress};
use crate::answer::Answer;
use crate::grant::{self, Grant, GrantChanges};

/// The memory share, in bytes, of a pod with rules: enough for about 2,000 name/address pairs.
const SHARE: usize = 512 << 10;
/// The memory share of a pod without rules. Its names are needed only for flows.
const SMALL_SHARE: usize = 64 << 10;
/// A pod that exceeds this multiple of its share learns no more addresses. This happens when open
/// connections use all of its addresses, so none can be evicted.
const MAX_SHARES: usize = 4;
/// How long refusals keep mentioning an untrusted resolver after it answered.
const UNTRUSTED_PERIOD: Duration = Duration::from_secs(300);

/// The answers of all pods of a node. A pod with two addresses counts as two.
#[derive(Debug, Default)]
pub struct AnswerStore {
    pods: BTreeMap<IpAddr, PodAnswers>,
    /// The (pod, address) pairs whose grants may differ from the kernel's.
    changed: BTreeSet<(IpAddr, IpAddr)>,
}

/// What is known about one address of a pod.
#[derive(Debug, Default)]
struct PodAnswers {
    /// The domain names in each of the pod's egress rules.
    lists: Vec<Arc<Domains>>,
    /// The pod's address in the other family. A pod queries both A and AAAA records over a single
    /// family.
    sibling: Option<IpAddr>,
    /// Whether the pod is gone. Its entry is kept until its grants have been removed.
    has_ended: bool,
    /// Keyed by the resolved address.
    entries: BTreeMap<IpAddr, ResolvedAddress>,
    /// The estimated size of all resolutions, in bytes.
    size: usize,
    /// No resolution expires before this time.
    next_expiry: Option<Instant>,
    /// The last untrusted resolver that answered, and when.
    untrusted: Option<(IpAddr, Instant)>,
}

impl AnswerStore {
    /// Turns a grant that a previous daemon left in the kernel back into a resolution, so the pod
    /// need not resolve the name again. The TTL restarts, unless the grant has expired. Call this
    /// for all grants before `set_pods`. The pair is not marked as changed, because the daemon's
    /// first write replaces the whole table with the grants from `take_all`.
    pub fn restore(&mut self, grant: &Grant, now: Instant) {
        // TTL and name are in the grant's comment. Without a name, no rule could keep the grant.
        let Some((ttl, name)) = grant.ttl_and_name() else {
            return;
        };
        let has_expired_bit = Domains::is_expired(grant.number);
        let expiry = if has_expired_bit {
            None
        } else {
            Some(now + Duration::from_secs(ttl.into()))
        };
        let resolution = Resolution {
            names: [name.into()].into(),
            ttl,
            received: now,
            expiry,
        };
        self.pods
            .entry(grant.pod)
            .or_default()
            .add(grant.address, resolution);
    }

    /// Replaces the list of pods, each given by its addresses. `lists_of` returns the domain names
    /// in the rules for an address. Pods that are not listed have ended, and lose their answers.
    pub fn set_pods<'a>(
        &mut self,
        pods: impl Iterator<Item = &'a [IpAddr]>,
        lists_of: impl Fn(IpAddr) -> Vec<Arc<Domains>>,
    ) {
        // Each pod counts as ended until it is found in `pods`.
        for pod in self.pods.values_mut() {
            pod.has_ended = true;
        }
        for addresses in pods {
            for own in addresses {
                let pod = self.pods.entry(*own).or_default();
                pod.has_ended = false;
                pod.sibling = addresses
                    .iter()
                    .copied()
                    .find(|other| other.is_ipv4() != own.is_ipv4());
                let lists = lists_of(*own);
                // If the lists changed, any resolved address may gain or lose a grant.
                if pod.lists != lists {
                    self.changed
                        .extend(pod.entries.keys().map(|address| (*own, *address)));
                }
                pod.lists = lists;
            }
        }
        // An ended pod with entries stays, so that `take_changes` can remove its grants.
        self.pods
            .retain(|_, pod| !pod.has_ended || !pod.entries.is_empty());
        for ended in self.pods_with(|pod| pod.has_ended) {
            self.forget_pod(ended);
        }
    }

    /// Forgets a pod's answers because the pod is gone or its address belongs to a new sandbox. The
    /// next [`Self::take_changes`] removes its grants.
    pub fn forget_pod(&mut self, own: IpAddr) {
        if let Some(pod) = self.pods.get_mut(&own) {
            pod.size = 0;
            pod.untrusted = None;
            for (address, entry) in &mut pod.entries {
                entry.resolutions.clear();
                self.changed.insert((own, *address));
            }
        }
    }

    /// Forgets every pod's answers for the addresses that match `is_meant`. The next `take_changes`
    /// removes their grants.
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

    /// The pods that have rules with domain names.
    pub fn pods_with_rules(&self) -> BTreeSet<IpAddr> {
        self.pods_with(|pod| !pod.has_ended && !pod.lists.is_empty())
    }

    /// Adds an answer from a trusted resolver. Each address is stored under the receiving pod's own
    /// address in the same family. Returns false if a pod with rules has no room for one of the
    /// addresses.
    pub fn learn(&mut self, receiver: IpAddr, answer: &Answer, now: Instant) -> bool {
        let own_addresses = self.addresses_of(receiver);
        let mut fits = true;
        for (address, ttl) in answer.addresses.iter().copied() {
            let Some(own) = own_addresses
                .iter()
                .find(|own| own.is_ipv4() == address.is_ipv4())
            else {
                continue;
            };
            let Some(pod) = self.pods.get_mut(own) else {
                continue;
            };
            // Renewing a known resolution needs no room.
            let is_full = pod.size > MAX_SHARES * pod.share();
            if is_full && !pod.has_resolution(address, &answer.names) {
                // A pod without rules loses only a name in its flows.
                if !pod.lists.is_empty() {
                    fits = false;
                }
                continue;
            }
            let resolution = Resolution {
                names: Arc::clone(&answer.names),
                ttl,
                received: now,
                expiry: Some(now + Duration::from_secs(ttl.into())),
            };
            pod.add(address, resolution);
            self.changed.insert((*own, address));
        }
        fits
    }

    /// Notes that an untrusted resolver has answered a pod, so that refusals can mention it.
    pub fn distrust(&mut self, receiver: IpAddr, resolver: IpAddr, now: Instant) {
        for own in self.addresses_of(receiver) {
            if let Some(pod) = self.pods.get_mut(&own) {
                pod.untrusted = Some((resolver, now));
            }
        }
    }

    /// Marks the answers whose TTL is over as expired, and forgets old untrusted resolvers.
    pub fn expire(&mut self, now: Instant) {
        for (own, pod) in &mut self.pods {
            if pod
                .untrusted
                .is_some_and(|(_, time)| time + UNTRUSTED_PERIOD <= now)
            {
                pod.untrusted = None;
            }
            if pod.next_expiry.is_none_or(|time| time > now) {
                continue;
            }
            pod.next_expiry = None;
            for (address, entry) in &mut pod.entries {
                for resolution in &mut entry.resolutions {
                    if resolution.expiry.is_some_and(|time| time <= now) {
                        resolution.expiry = None;
                        self.changed.insert((*own, *address));
                    }
                    pod.next_expiry = earliest(pod.next_expiry, resolution.expiry);
                }
            }
        }
    }

    /// The pods that need [`Self::evict`].
    pub fn overfull(&self) -> BTreeSet<IpAddr> {
        self.pods_with(|pod| pod.size > pod.share())
    }

    /// Removes resolutions until the pod uses three quarters of its share. Addresses with open
    /// connections keep their grants, and so do those that the pod is about to use.
    pub fn evict(&mut self, own: IpAddr, now: Instant, is_open: impl Fn(IpAddr) -> bool) {
        let Some(pod) = self.pods.get_mut(&own) else {
            return;
        };
        let target = pod.share() / 4 * 3;
        // Collect the positions first, because each removal shifts the later ones.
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
            if let Some(entry) = pod.entries.get_mut(&address) {
                entry.remove(&positions);
            }
            self.changed.insert((own, address));
        }
    }

    /// Returns the grants to add and remove since the last call, and marks them as written to the
    /// kernel.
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
            let grant = |number: u64, comment| Grant {
                pod: own,
                address,
                number,
                comment,
            };
            for number in &entry.written {
                if !wanted.contains_key(number) {
                    changes.removed.push(grant(*number, String::new()));
                }
            }
            for (number, (ttl, name)) in &wanted {
                if !entry.written.contains(number) {
                    changes
                        .added
                        .push(grant(*number, grant::comment(*ttl, name)));
                }
            }
            entry.written = wanted.into_keys().collect();
            if entry.resolutions.is_empty() {
                pod.entries.remove(&address);
            }
        }
        changes
    }

    /// Returns all grants as additions, for a kernel that has none, and marks them as written.
    pub fn take_all(&mut self) -> GrantChanges {
        for (own, pod) in &mut self.pods {
            for (address, entry) in &mut pod.entries {
                entry.written.clear();
                self.changed.insert((*own, *address));
            }
        }
        self.take_changes()
    }

    /// The names to match for an open connection: every name, even an expired one, that the pod
    /// resolved to `address`.
    pub fn names(&self, own: IpAddr, address: IpAddr) -> Vec<Arc<str>> {
        match self
            .pods
            .get(&own)
            .and_then(|pod| pod.entries.get(&address))
        {
            Some(entry) => entry.names().cloned().collect(),
            None => Vec::new(),
        }
    }

    /// The names to match for a new connection from a pod to `address`. If there is no unexpired
    /// name, the result includes the untrusted resolver that may be the cause.
    pub fn lookup(&self, own: IpAddr, address: IpAddr) -> Lookup {
        let Some(pod) = self.pods.get(&own) else {
            return Lookup::default();
        };
        let mut lookup = match pod.entries.get(&address) {
            Some(entry) => entry.short_lookup(&pod.lists),
            None => Lookup::default(),
        };
        if lookup.names.is_empty() || lookup.is_expired {
            lookup.untrusted_resolver = pod.untrusted_resolver();
        }
        lookup
    }

    /// Everything that a pod has resolved.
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

    /// All addresses of the pod that has the address `own`; none if the pod is unknown or has
    /// ended.
    pub fn addresses_of(&self, own: IpAddr) -> Vec<IpAddr> {
        match self.pods.get(&own) {
            Some(pod) if !pod.has_ended => pod.sibling.into_iter().chain([own]).collect(),
            _ => Vec::new(),
        }
    }

    fn pods_with(&self, is_meant: impl Fn(&PodAnswers) -> bool) -> BTreeSet<IpAddr> {
        self.pods
            .iter()
            .filter(|(_, pod)| is_meant(pod))
            .map(|(own, _)| *own)
            .collect()
    }
}

fn earliest(one: Option<Instant>, other: Option<Instant>) -> Option<Instant> {
    one.into_iter().chain(other).min()
}

impl PodAnswers {
    fn add(&mut self, address: IpAddr, resolution: Resolution) {
        self.next_expiry = earliest(self.next_expiry, resolution.expiry);
        let growth = self.entries.entry(address).or_default().add(resolution);
        self.size += growth;
    }

    /// Whether the pod has already received the address for this chain of names.
    fn has_resolution(&self, address: IpAddr, names: &Arc<[Arc<str>]>) -> bool {
        let entry = self.entries.get(&address);
        entry.is_some_and(|entry| entry.resolutions.iter().any(|old| old.names == *names))
    }

    /// The bytes that the pod may use before resolutions are evicted.
    fn share(&self) -> usize {
        if self.lists.is_empty() {
            SMALL_SHARE
        } else {
            SHARE
        }
    }

    /// The untrusted resolver that answered recently, if any. Reported only for pods whose rules
    /// have domain names.
    fn untrusted_resolver(&self) -> Option<IpAddr> {
        if self.lists.is_empty() {
            return None;
        }
        self.untrusted.map(|(resolver, _)| resolver)
    }
}
