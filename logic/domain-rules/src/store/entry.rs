//! The names that one pod has received for one address.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::mem;
use std::slice;
use std::sync::Arc;
use std::time::Instant;

use policy::{Domains, Lookup};

/// How many recent resolutions a flow shows, in addition to those that back a grant.
const RECENT_RESOLUTIONS: usize = 16;
/// The estimated overhead in bytes of a resolution and of a name, excluding the text.
const RESOLUTION_SIZE: usize = 192;
const NAME_SIZE: usize = 40;
const SERVICE_SUFFIX: &str = ".svc.cluster.local";

/// One DNS answer that contained the address.
#[derive(Debug)]
pub struct Resolution {
    /// The queried name, followed by its aliases.
    pub names: Arc<[Arc<str>]>,
    /// In seconds.
    pub ttl: u32,
    pub received: Instant,
    /// When the answer expires; `None` if it has expired.
    pub expiry: Option<Instant>,
}

/// The resolutions of one pod for one address.
#[derive(Debug, Default)]
pub struct ResolvedAddress {
    /// In the order in which they were received.
    pub resolutions: Vec<Resolution>,
    /// The numbers of the grants in the kernel.
    pub written: Vec<u64>,
}

impl ResolvedAddress {
    /// Adds a resolution as the most recent. It replaces any resolution with the same names,
    /// keeping the later expiry. Returns how many bytes the entry grew by.
    pub fn add(&mut self, mut new: Resolution) -> usize {
        let same = self
            .resolutions
            .iter()
            .position(|old| old.names == new.names);
        let growth = if let Some(position) = same {
            let old = self.resolutions.remove(position);
            // `None` stands for an expired answer, and is less than any time.
            new.expiry = new.expiry.max(old.expiry);
            0
        } else {
            new.size()
        };
        // Most addresses have one resolution, so spare capacity would waste the pod's share.
        self.resolutions.reserve_exact(1);
        self.resolutions.push(new);
        growth
    }

    /// Removes the resolutions at these positions, and frees their memory.
    pub fn remove(&mut self, positions: &BTreeSet<usize>) {
        let numbered = mem::take(&mut self.resolutions).into_iter().enumerate();
        let kept = numbered.filter(|(position, _)| !positions.contains(position));
        self.resolutions = kept.map(|(_, resolution)| resolution).collect();
        self.resolutions.shrink_to_fit();
    }

    /// Maps each grant's number to the TTL and name that justify it.
    pub fn grants(&self, lists: &[Arc<Domains>]) -> BTreeMap<u64, (u32, Arc<str>)> {
        let mut grants = BTreeMap::new();
        for list in lists {
            if let Some((position, name)) = self.best(list) {
                let best = &self.resolutions[position];
                let number = if best.is_expired() {
                    list.expired_number()
                } else {
                    list.valid_number()
                };
                grants.insert(number, (best.ttl, Arc::clone(name)));
            }
        }
        grants
    }

    /// The positions of the resolutions on which the grants depend.
    pub fn granting(&self, lists: &[Arc<Domains>]) -> Vec<usize> {
        let best = lists.iter().filter_map(|list| self.best(list));
        best.map(|(position, _)| position).collect()
    }

    /// Finds the last-expiring resolution with a name in `list`, and returns its position and that
    /// name. An expired resolution is chosen only if there is no other.
    fn best(&self, list: &Domains) -> Option<(usize, &Arc<str>)> {
        let is_listed = |name: &&Arc<str>| list.match_any(slice::from_ref(*name));
        self.resolutions
            .iter()
            .enumerate()
            .filter_map(|(position, resolution)| {
                let name = resolution.names.iter().find(is_listed)?;
                Some((position, name))
            })
            .max_by_key(|(position, _)| self.resolutions[*position].expiry)
    }

    /// All names. Expired ones count only if there are no others.
    pub fn lookup(&self) -> Lookup {
        self.lookup_of(|_| true)
    }

    /// Like [`Self::lookup`], but bounded in size: includes only the recent resolutions and those
    /// that back a grant. The rules give the same verdict for both.
    pub fn short_lookup(&self, lists: &[Arc<Domains>]) -> Lookup {
        let first_recent = self.resolutions.len().saturating_sub(RECENT_RESOLUTIONS);
        let granting = self.granting(lists);
        self.lookup_of(|position| position >= first_recent || granting.contains(&position))
    }

    /// The names of the resolutions at the positions that `is_shown` accepts, the latest first.
    fn lookup_of(&self, is_shown: impl Fn(usize) -> bool) -> Lookup {
        let mut shown: Vec<&Resolution> = self
            .resolutions
            .iter()
            .enumerate()
            .rev()
            .filter(|(position, _)| is_shown(*position))
            .map(|(_, resolution)| resolution)
            .collect();
        let is_expired = shown.iter().all(|resolution| resolution.is_expired());
        if !is_expired {
            shown.retain(|resolution| !resolution.is_expired());
        }
        let mut names = Vec::new();
        let mut aliases = Vec::new();
        for resolution in shown {
            let requested = resolution.requested_position();
            for (position, name) in resolution.names.iter().enumerate() {
                if position == requested {
                    names.push(name);
                } else {
                    aliases.push(name);
                }
            }
        }
        Lookup {
            names: unique(names),
            aliases: unique(aliases),
            is_expired,
            untrusted_resolver: None,
        }
    }

    /// The names of all resolutions, including expired ones.
    pub fn names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.resolutions
            .iter()
            .flat_map(|resolution| resolution.names.iter())
    }

    pub fn size(&self) -> usize {
        self.resolutions.iter().map(Resolution::size).sum()
    }
}

impl Resolution {
    pub fn is_expired(&self) -> bool {
        self.expiry.is_none()
    }

    /// The estimated size in bytes.
    pub fn size(&self) -> usize {
        let names = self.names.iter().map(|name| NAME_SIZE + name.len());
        RESOLUTION_SIZE + names.sum::<usize>()
    }

    /// The position of the name that the pod actually wanted, skipping any cluster-internal names
    /// that lead to it.
    fn requested_position(&self) -> usize {
        let pairs = self.names.windows(2);
        pairs
            .take_while(|pair| is_of_cluster(&pair[0], &pair[1]))
            .count()
    }
}

/// Whether `name` is a cluster-internal name for `alias`: either an ExternalName Service, or
/// `alias` plus the pod's first search domain, which CoreDNS's `autopath` plugin answers. The label
/// `svc` alone is not enough, because public names can contain it too.
fn is_of_cluster(name: &str, alias: &str) -> bool {
    let search_domain = name
        .strip_prefix(alias)
        .and_then(|rest| rest.strip_prefix('.'));
    let is_searched = search_domain.is_some_and(|domain| domain.split('.').nth(1) == Some("svc"));
    is_searched || name.ends_with(SERVICE_SUFFIX)
}

/// Removes duplicates, preserving order.
fn unique(names: Vec<&Arc<str>>) -> Vec<Arc<str>> {
    let mut seen = HashSet::new();
    let mut unique = Vec::new();
    for name in names {
        let is_new = seen.insert(name);
        if is_new {
            unique.push(Arc::clone(name));
        }
    }
    unique
}
