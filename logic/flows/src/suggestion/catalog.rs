//! The workloads of the cluster, current and recorded, and their selectors.
//!
//! A workload's own `spec.selector` is used if it is known. Any other workload gets a selector from
//! its *variants*: the distinct sets of stable labels that its pods have.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use policy::Labels;

use super::labels::{JOB_NAMES, stable};
use super::selector::Selector;
use crate::cluster_facts::ClusterFacts;
use crate::end::{Pod, Workload};
use crate::wording::list;

/// The distinct sets of stable labels among a workload's pods.
type Variants = BTreeSet<Labels>;

#[derive(Debug, Default)]
pub struct Catalog {
    /// The variants of each workload, by namespace.
    workloads: HashMap<Arc<str>, BTreeMap<Workload, Variants>>,
    /// Derived selectors, cached by namespace and labels, because thousands of pods without a
    /// controller may share one.
    selectors: HashMap<(Arc<str>, Variants), Arc<Selector>>,
    /// The selectors that have been chosen, by namespace and workload.
    chosen: HashMap<(Arc<str>, Workload), Arc<Selector>>,
    /// Each workload's own `spec.selector`, until `choose_selector` takes it.
    declared: HashMap<(Arc<str>, Workload), Selector>,
    /// Notes on the weaknesses of the chosen selectors.
    pub notes: BTreeSet<String>,
}

impl Catalog {
    /// Builds a catalog of these pods' workloads. `pods` may contain duplicates.
    pub fn new<'a>(pods: impl Iterator<Item = &'a Arc<Pod>>, facts: &ClusterFacts) -> Self {
        let mut catalog = Self::default();
        for (namespace, workload, selector) in &facts.selectors {
            catalog.declared.insert(
                (namespace.clone(), workload.clone()),
                Selector::declared(selector),
            );
        }
        let mut seen = BTreeSet::new();
        for pod in pods {
            let is_new = seen.insert((&pod.uid, &pod.labels));
            if !is_new {
                continue;
            }
            let namespace = pod.namespace.clone().unwrap_or_default();
            let workloads = catalog.workloads.entry(namespace).or_default();
            let variants = workloads.entry(Workload::of_pod(pod)).or_default();
            variants.insert(variant(pod));
        }
        catalog
    }

    /// Returns the selector for a catalogued pod's workload. The first call for a workload chooses
    /// the selector and notes its weaknesses.
    pub fn choose_selector(&mut self, pod: &Pod) -> Arc<Selector> {
        let namespace = pod.namespace.clone().unwrap_or_default();
        let key = (namespace, Workload::of_pod(pod));
        if let Some(selector) = self.chosen.get(&key) {
            return selector.clone();
        }
        let (namespace, workload) = &key;
        let selector = match self.declared.remove(&key) {
            Some(declared) => {
                let workloads = self.workloads.entry(namespace.clone()).or_default();
                if let Some(note) = note_if_shared(&declared, namespace, workloads) {
                    self.notes.insert(note);
                }
                Arc::new(declared)
            }
            None => self.derive_selector(namespace, workload),
        };
        self.chosen.insert(key, selector.clone());
        selector
    }

    /// Derives a selector from the labels of a workload's pods, unless a workload with the same
    /// labels already has one.
    fn derive_selector(&mut self, namespace: &Arc<str>, workload: &Workload) -> Arc<Selector> {
        let workloads = self.workloads.entry(namespace.clone()).or_default();
        let own = workloads.get(workload).cloned().unwrap_or_default();
        let key = (namespace.clone(), own);
        if let Some(selector) = self.selectors.get(&key) {
            return selector.clone();
        }
        let (_, own) = &key;
        // No selector can exclude a pod whose labels equal those of one of this workload's pods.
        let others = workloads
            .values()
            .flatten()
            .filter(|labels| !own.contains(labels))
            .collect();
        let is_job = workload.kind.ends_with("Job");
        let selector = Arc::new(Selector::new(own, others, is_job));
        self.notes
            .extend(weaknesses(&selector, namespace, workloads));
        self.selectors.insert(key, selector.clone());
        selector
    }
}

/// A pod's stable labels. For a Job, these include the job-name label. Each run of a CronJob has a
/// different name, so there the label gets an empty value, meaning "present".
fn variant(pod: &Pod) -> Labels {
    let mut labels = stable(&pod.labels);
    let Some(key) = JOB_NAMES
        .into_iter()
        .find(|key| pod.labels.contains_key(*key))
    else {
        return labels;
    };
    let value = match pod.workload.as_ref().map(|workload| &*workload.kind) {
        Some("Job") => pod.labels[key].clone(),
        Some("CronJob") => String::new(),
        _ => return labels,
    };
    labels.insert(key.into(), value);
    labels
}

/// The workloads with a pod that the selector matches, as `KIND NAMESPACE/NAME`.
fn matched(
    selector: &Selector,
    namespace: &str,
    workloads: &BTreeMap<Workload, Variants>,
) -> Vec<String> {
    let matched = workloads
        .iter()
        .filter(|(_, variants)| variants.iter().any(|labels| selector.matches(labels)));
    matched
        .map(|(Workload { kind, name }, _)| format!("{kind} {namespace}/{name}"))
        .collect()
}

/// A note if the selector matches several workloads.
fn note_if_shared(
    selector: &Selector,
    namespace: &str,
    workloads: &BTreeMap<Workload, Variants>,
) -> Option<String> {
    let matched = matched(selector, namespace, workloads);
    (matched.len() > 1).then(|| {
        format!(
            "{}: no stable label tells them apart, so they share their permissions",
            list(matched)
        )
    })
}

/// Notes on why a derived selector may match too much, now or in the future.
fn weaknesses(
    selector: &Selector,
    namespace: &str,
    workloads: &BTreeMap<Workload, Variants>,
) -> Vec<String> {
    let names = list(matched(selector, namespace, workloads));
    let mut notes = Vec::from_iter(note_if_shared(selector, namespace, workloads));
    if selector.matches_unlabeled() {
        notes.push(format!(
            "{names}: without a stable label, the selector may be wrong for future pods: add a label to the pod template"
        ));
    }
    if let Some(key) = selector.release_key() {
        notes.push(format!(
            "{names}: the selector needs the label {key:?}, which a release may change"
        ));
    }
    notes
}
