//! Bounds the size of the Services of each namespace, and of all together.
//!
//! A namespace above its limit loses its largest Services. If the total is exceeded, the limit for namespaces is lowered until it is not, so
//! only the largest namespaces lose any. The result depends on the current objects only.

use std::collections::{BTreeMap, BTreeSet};

pub use feature_types::services::Limits;

use crate::model::{Key, namespace_of, replace};

#[derive(Debug, Default)]
pub(crate) struct Budget {
    pub limits: Limits,
    sizes: BTreeMap<Key, usize>,
    namespaces: BTreeMap<Box<str>, Usage>,
    refused: BTreeSet<Key>,
}

#[derive(Debug, Default)]
struct Usage {
    sum: usize,
    by_size: BTreeSet<(usize, Key)>,
}

impl Budget {
    /// 0 for an unknown Service.
    pub fn size(&self, service: &Key) -> usize {
        self.sizes.get(service).copied().unwrap_or_default()
    }

    /// As of the last [`Self::settle`].
    pub fn is_refused(&self, service: &Key) -> bool {
        self.refused.contains(service)
    }

    pub fn set_size(&mut self, service: &Key, size: Option<usize>) {
        let usage = self
            .namespaces
            .entry(namespace_of(service).into())
            .or_default();
        if let Some(old) = replace(&mut self.sizes, service.clone(), size) {
            usage.sum -= old;
            usage.by_size.remove(&(old, service.clone()));
        }
        if let Some(new) = size {
            usage.sum += new;
            usage.by_size.insert((new, service.clone()));
        }
        if usage.by_size.is_empty() {
            self.namespaces.remove(namespace_of(service));
        }
    }

    /// Returns the Services that are newly refused or admitted.
    pub fn settle(&mut self) -> Vec<Key> {
        let limit = self.namespace_limit();
        let mut refused = BTreeSet::new();
        for usage in self.namespaces.values().filter(|usage| usage.sum > limit) {
            let mut sum = usage.sum;
            for (size, service) in usage.by_size.iter().rev() {
                refused.insert(service.clone());
                sum -= size;
                if sum <= limit {
                    break;
                }
            }
        }
        let previous = std::mem::replace(&mut self.refused, refused);
        previous
            .symmetric_difference(&self.refused)
            .cloned()
            .collect()
    }

    /// The highest limit with which all namespaces fit into the total.
    fn namespace_limit(&self) -> usize {
        let Limits {
            namespace,
            total: mut rest,
        } = self.limits;
        let sums = self
            .namespaces
            .values()
            .map(|usage| usage.sum.min(namespace));
        if sums.clone().sum::<usize>() <= rest {
            return namespace;
        }
        let mut sums: Vec<usize> = sums.collect();
        sums.sort_unstable();
        for (index, sum) in sums.iter().enumerate() {
            let share = rest / (sums.len() - index);
            if *sum > share {
                return share;
            }
            rest -= sum;
        }
        namespace
    }
}
