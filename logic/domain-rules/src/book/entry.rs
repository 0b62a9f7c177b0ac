//! The names that one pod has received for one address.

use std::collections::BTreeMap;
use std::slice;
use std::sync::Arc;
use std::time::Instant;

use policy::{Domains, Lookup};

const MAX_RESOLUTIONS: usize = 8;
/// The estimated bytes of a resolution and of a name, besides their text.
const RESOLUTION_SIZE: usize = 192;
const NAME_SIZE: usize = 40;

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
    /// If there are too many, one goes on which no grant depends.
    pub fn add(&mut self, mut new: Resolution, lists: &[Arc<Domains>]) {
        if let Some(same) = self
            .resolutions
            .iter()
            .position(|old| old.names == new.names)
        {
            new.expiry = new.expiry.max(self.resolutions.remove(same).expiry);
        }
        self.resolutions.reserve_exact(1);
        self.resolutions.push(new);
        if self.resolutions.len() > MAX_RESOLUTIONS {
            let needed: Vec<_> = lists
                .iter()
                .filter_map(|list| self.best(list))
                .map(|(best, _)| &best.names)
                .collect();
            let spare = self
                .resolutions
                .iter()
                .position(|old| !needed.contains(&&old.names));
            spare.map(|position| self.resolutions.remove(position));
        }
    }

    /// The number of each grant, with the TTL and the name behind it.
    pub fn grants(&self, lists: &[Arc<Domains>]) -> BTreeMap<u64, (u32, Arc<str>)> {
        lists
            .iter()
            .filter_map(|list| {
                let (best, name) = self.best(list)?;
                Some((
                    list.number(best.expiry.is_none()),
                    (best.ttl, Arc::clone(name)),
                ))
            })
            .collect()
    }

    fn best(&self, list: &Domains) -> Option<(&Resolution, &Arc<str>)> {
        let matching = self.resolutions.iter().filter_map(|one| {
            Some((
                one,
                one.names
                    .iter()
                    .find(|name| list.match_any(slice::from_ref(name)))?,
            ))
        });
        matching.max_by_key(|(one, _)| one.expiry)
    }

    /// Expired names count only if there are no others.
    pub fn lookup(&self) -> Lookup {
        let mut lookup = Lookup {
            is_expired: self.resolutions.iter().all(|one| one.expiry.is_none()),
            ..Lookup::default()
        };
        for Resolution { names, .. } in self
            .resolutions
            .iter()
            .rev()
            .filter(|one| one.expiry.is_none() == lookup.is_expired)
        {
            // An ExternalName Service and the plugin `autopath` of CoreDNS put a name of the cluster in front.
            let meant = usize::from(names.len() > 1 && names[0].contains(".svc."));
            for (position, name) in names.iter().enumerate() {
                let list = if position == meant {
                    &mut lookup.names
                } else {
                    &mut lookup.aliases
                };
                if !list.contains(name) {
                    list.push(Arc::clone(name));
                }
            }
        }
        lookup
    }

    pub fn names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.resolutions.iter().flat_map(|one| one.names.iter())
    }

    pub fn size(&self) -> usize {
        self.resolutions.len() * RESOLUTION_SIZE
            + self
                .names()
                .map(|name| NAME_SIZE + name.len())
                .sum::<usize>()
    }
}
