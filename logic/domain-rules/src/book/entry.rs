//! The names that one pod has received for one address.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::mem;
use std::slice;
use std::sync::Arc;
use std::time::Instant;

use policy::{Domains, Lookup};

/// The latest resolutions, which a flow shows besides those on which grants depend.
const RECENT_RESOLUTIONS: usize = 16;
/// The estimated bytes of a resolution and of a name, besides their text.
const RESOLUTION_SIZE: usize = 192;
const NAME_SIZE: usize = 40;
const SERVICE_SUFFIX: &str = ".svc.cluster.local";

#[derive(Debug)]
pub struct Resolution {
    pub names: Arc<[Arc<str>]>,
    pub ttl: u32,
    pub received: Instant,
    /// `None` after that time.
    pub expiry: Option<Instant>,
}

#[derive(Debug, Default)]
pub struct Entry {
    /// The latest is last.
    pub resolutions: Vec<Resolution>,
    /// The numbers of the grants in the kernel.
    pub written: Vec<u64>,
}

impl Entry {
    /// Returns the bytes by which the entry has grown.
    pub fn add(&mut self, mut new: Resolution) -> usize {
        let same = self
            .resolutions
            .iter()
            .position(|old| old.names == new.names);
        let mut growth = new.size();
        if let Some(position) = same {
            let old = self.resolutions.remove(position);
            new.expiry = new.expiry.max(old.expiry);
            growth = 0;
        }
        self.resolutions.reserve_exact(1);
        self.resolutions.push(new);
        growth
    }

    /// Removes the resolutions at these positions, and frees their memory.
    pub fn remove(&mut self, positions: &BTreeSet<usize>) {
        let numbered = mem::take(&mut self.resolutions).into_iter().enumerate();
        let kept = numbered.filter(|(position, _)| !positions.contains(position));
        self.resolutions = kept.map(|(_, one)| one).collect();
        self.resolutions.shrink_to_fit();
    }

    /// The number of each grant, with the TTL and the name behind it.
    pub fn grants(&self, lists: &[Arc<Domains>]) -> BTreeMap<u64, (u32, Arc<str>)> {
        lists
            .iter()
            .filter_map(|list| {
                let (position, name) = self.best(list)?;
                let best = &self.resolutions[position];
                Some((
                    list.number(best.expiry.is_none()),
                    (best.ttl, Arc::clone(name)),
                ))
            })
            .collect()
    }

    /// The positions of the resolutions on which the grants depend.
    pub fn granting(&self, lists: &[Arc<Domains>]) -> Vec<usize> {
        let best = lists.iter().filter_map(|list| self.best(list));
        best.map(|(position, _)| position).collect()
    }

    /// The position and the matching name of the resolution that expires last.
    fn best(&self, list: &Domains) -> Option<(usize, &Arc<str>)> {
        let matching = self
            .resolutions
            .iter()
            .enumerate()
            .filter_map(|(position, one)| {
                let mut names = one.names.iter();
                Some((
                    position,
                    names.find(|name| list.match_any(slice::from_ref(name)))?,
                ))
            });
        matching.max_by_key(|(position, _)| self.resolutions[*position].expiry)
    }

    /// All names. Expired ones count only if there are no others.
    pub fn lookup(&self) -> Lookup {
        self.lookup_of(|_| true)
    }

    /// The same with a bounded number of names, for which the rules have the same result.
    pub fn short_lookup(&self, lists: &[Arc<Domains>]) -> Lookup {
        let first_recent = self.resolutions.len().saturating_sub(RECENT_RESOLUTIONS);
        let granting = self.granting(lists);
        self.lookup_of(|position| position >= first_recent || granting.contains(&position))
    }

    fn lookup_of(&self, is_shown: impl Fn(usize) -> bool) -> Lookup {
        let numbered = self.resolutions.iter().enumerate();
        let shown = numbered.filter(|(position, _)| is_shown(*position));
        let shown: Vec<_> = shown.rev().map(|(_, one)| one).collect();
        let is_expired = shown.iter().all(|one| one.expiry.is_none());
        let mut names = Vec::new();
        let mut aliases = Vec::new();
        for one in shown
            .iter()
            .filter(|one| one.expiry.is_none() == is_expired)
        {
            let meant = one.meant();
            for (position, name) in one.names.iter().enumerate() {
                if position == meant {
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

    pub fn names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.resolutions.iter().flat_map(|one| one.names.iter())
    }

    pub fn size(&self) -> usize {
        self.resolutions.iter().map(Resolution::size).sum()
    }
}

impl Resolution {
    pub fn size(&self) -> usize {
        let names = self.names.iter().map(|name| NAME_SIZE + name.len());
        RESOLUTION_SIZE + names.sum::<usize>()
    }

    /// The position of the name that the pod has asked for, behind the names of the cluster that lead to it.
    fn meant(&self) -> usize {
        let pairs = self.names.windows(2);
        pairs
            .take_while(|pair| is_of_cluster(&pair[0], &pair[1]))
            .count()
    }
}

/// Whether `name` is that of an ExternalName Service, or is its `alias` with the first domain of the pod's search list, which CoreDNS's
/// plugin `autopath` answers. The label `svc` alone does not tell, because public names have it, too.
fn is_of_cluster(name: &str, alias: &str) -> bool {
    let search_domain = name
        .strip_prefix(alias)
        .and_then(|rest| rest.strip_prefix('.'));
    let is_searched = search_domain.is_some_and(|domain| domain.split('.').nth(1) == Some("svc"));
    is_searched || name.ends_with(SERVICE_SUFFIX)
}

fn unique(names: Vec<&Arc<str>>) -> Vec<Arc<str>> {
    let mut seen = HashSet::new();
    names
        .into_iter()
        .filter(|name| seen.insert(*name))
        .cloned()
        .collect()
}
