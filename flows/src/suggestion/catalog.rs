//! The workloads of the cluster, current and recorded, and their selectors.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use policy::Labels;

use super::labels::stable;
use super::selector::Selector;
use crate::end::{Pod, Workload};
use crate::wording::list;

/// The stable labels of the pods of a workload.
type Variants = BTreeSet<Labels>;

#[derive(Debug, Default)]
pub struct Catalog {
    /// By namespace.
    workloads: HashMap<Arc<str>, BTreeMap<Workload, Variants>>,
    /// By namespace and labels, which thousands of pods without a controller may share.
    selectors: HashMap<(Arc<str>, Variants), Arc<Selector>>,
    /// The same by namespace and workload.
    chosen: HashMap<(Arc<str>, Workload), Arc<Selector>>,
    /// The weaknesses of the selectors that have been asked for.
    pub notes: BTreeSet<String>,
}

impl Catalog {
    pub fn new<'a>(pods: impl Iterator<Item = &'a Arc<Pod>>) -> Self {
        let mut catalog = Self::default();
        let mut seen = BTreeSet::new();
        for pod in pods.filter(|pod| seen.insert((&pod.uid, &pod.labels))) {
            let namespace = pod.namespace.clone().unwrap_or_default();
            let workloads = catalog.workloads.entry(namespace).or_default();
            let variants = workloads.entry(Workload::of_pod(pod)).or_default();
            variants.insert(stable(&pod.labels));
        }
        catalog
    }

    /// The selector for the workload of a pod of the catalog.
    pub fn selector(&mut self, pod: &Pod) -> Arc<Selector> {
        let key = (
            pod.namespace.clone().unwrap_or_default(),
            Workload::of_pod(pod),
        );
        if let Some(selector) = self.chosen.get(&key) {
            return selector.clone();
        }
        let (namespace, workload) = &key;
        let workloads = self.workloads.entry(namespace.clone()).or_default();
        let own = workloads.get(workload).cloned().unwrap_or_default();
        let selector = self.selectors.entry((namespace.clone(), own));
        let selector = selector.or_insert_with_key(|(_, own)| {
            let others = workloads.values().flatten();
            let selector =
                Selector::new(own, others.filter(|labels| !own.contains(labels)).collect());
            self.notes
                .extend(weaknesses(&selector, namespace, workloads));
            Arc::new(selector)
        });
        self.chosen.insert(key, selector.clone());
        selector.clone()
    }
}

fn weaknesses(
    selector: &Selector,
    namespace: &str,
    workloads: &BTreeMap<Workload, Variants>,
) -> Vec<String> {
    let matched = workloads.iter();
    let matched =
        matched.filter(|(_, variants)| variants.iter().any(|labels| selector.matches(labels)));
    let matched: Vec<_> = matched
        .map(|(Workload { kind, name }, _)| format!("{kind} {namespace}/{name}"))
        .collect();
    let names = list(&matched);
    let mut notes = Vec::new();
    if matched.len() > 1 {
        notes.push(format!(
            "{names}: no stable label tells them apart, so they share their permissions"
        ));
    }
    if selector.matches_unlabeled() {
        notes.push(format!(
            "{names}: without a stable label, the selector may also match future pods: add a label to the pod template"
        ));
    }
    if let Some(key) = selector.release_key() {
        notes.push(format!(
            "{names}: the selector needs the label {key:?}, which a release may change"
        ));
    }
    notes
}
