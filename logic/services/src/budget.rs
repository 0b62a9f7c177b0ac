//! Limits the size of each namespace's Services, and of all Services together.
//!
//! A namespace above its limit loses its largest Services. If the total is exceeded, the
//! per-namespace limit is lowered until everything fits, so only the largest namespaces lose
//! Services. The result depends only on the current objects.

use std::collections::{BTreeMap, BTreeSet};

pub use feature_types::services::Limits;

use crate::model::{Key, namespace_of, replace};

/// The size of each Service in elements, and which Services exceed the limits.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    pub limits: Limits,
    sizes: BTreeMap<Key, usize>,
    namespaces: BTreeMap<Box<str>, Usage>,
    refused: BTreeSet<Key>,
}

/// The sizes of the Services of one namespace.
#[derive(Debug, Default)]
struct Usage {
    sum: usize,
    by_size: BTreeSet<(usize, Key)>,
}

impl Budget {
    /// The recorded size of a Service; 0 for an unknown one.
    pub fn size(&self, service: &Key) -> usize {
        self.sizes.get(service).copied().unwrap_or_default()
    }

    /// Whether the Service exceeded the limits at the last [`Self::settle`].
    pub fn is_refused(&self, service: &Key) -> bool {
        self.refused.contains(service)
    }

    /// Records a Service's size; `None` means that it was removed.
    pub fn set_size(&mut self, service: &Key, size: Option<usize>) {
        let usage = self
            .namespaces
            .entry(namespace_of(service).into())
            .or_default();
        let previous = replace(&mut self.sizes, service.clone(), size);
        if let Some(old) = previous {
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

    /// Decides which Services are refused: in each namespace above the limit, the largest ones
    /// until the rest fits. Returns the Services that are newly refused or admitted.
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

    /// The highest per-namespace limit at which all namespaces fit within the total.
    fn namespace_limit(&self) -> usize {
        let configured = self.limits.namespace;
        let demands = self
            .namespaces
            .values()
            .map(|usage| usage.sum.min(configured));
        if demands.clone().sum::<usize>() <= self.limits.total {
            return configured;
        }
        // From the smallest up, each namespace gets what it needs, until one needs more than an
        // equal share of the rest.
        let mut demands: Vec<usize> = demands.collect();
        demands.sort_unstable();
        let mut rest = self.limits.total;
        for (served, demand) in demands.iter().enumerate() {
            let equal_share = rest / (demands.len() - served);
            if *demand > equal_share {
                return equal_share;
            }
            rest -= demand;
        }
        configured
    }
}
