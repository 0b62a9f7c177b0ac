//! The workloads of the cluster, current and recorded, and their selectors.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use policy::Labels;

use super::labels::{JOB_NAMES, stable};
use super::selector::Selector;
use crate::end::{Pod, Workload};
use crate::surroundings::Surroundings;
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
    /// The own selectors of workloads, until they are asked for.
    declared: HashMap<(Arc<str>, Workload), Selector>,
    /// The weaknesses of the selectors that have been asked for.
    pub notes: BTreeSet<String>,
}

impl Catalog {
    pub fn new<'a>(pods: impl Iterator<Item = &'a Arc<Pod>>, surroundings: &Surroundings) -> Self {
        let mut catalog = Self::default();
        for (namespace, workload, selector) in &surroundings.selectors {
            catalog.declared.insert(
                (namespace.clone(), workload.clone()),
                Selector::declared(selector),
            );
        }
        let mut seen = BTreeSet::new();
        for pod in pods.filter(|pod| seen.insert((&pod.uid, &pod.labels))) {
            let namespace = pod.namespace.clone().unwrap_or_default();
            let workloads = catalog.workloads.entry(namespace).or_default();
            let variants = workloads.entry(Workload::of_pod(pod)).or_default();
            variants.insert(variant(pod));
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
        if let Some(selector) = self.declared.remove(&key) {
            self.notes.extend(shared(&selector, namespace, workloads));
            return self.chosen.entry(key).or_insert(Arc::new(selector)).clone();
        }
        let own = workloads.get(workload).cloned().unwrap_or_default();
        let selector = self.selectors.entry((namespace.clone(), own));
        let selector = selector.or_insert_with_key(|(_, own)| {
            let others = workloads.values().flatten();
            let selector = Selector::new(
                own,
                others.filter(|labels| !own.contains(labels)).collect(),
                workload.kind.ends_with("Job"),
            );
            self.notes
                .extend(weaknesses(&selector, namespace, workloads));
            Arc::new(selector)
        });
        self.chosen.insert(key, selector.clone());
        selector.clone()
    }
}

/// The stable labels. The name of a Job is one, and for a CronJob, that there is such a name.
fn variant(pod: &Pod) -> Labels {
    let mut labels = stable(&pod.labels);
    let key = JOB_NAMES
        .into_iter()
        .find(|key| pod.labels.contains_key(*key));
    match (key, pod.workload.as_ref().map(|workload| &*workload.kind)) {
        (Some(key), Some("Job")) => labels.insert(key.into(), pod.labels[key].clone()),
        (Some(key), Some("CronJob")) => labels.insert(key.into(), String::new()),
        _ => None,
    };
    labels
}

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

fn shared(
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

fn weaknesses(
    selector: &Selector,
    namespace: &str,
    workloads: &BTreeMap<Workload, Variants>,
) -> Vec<String> {
    let names = list(matched(selector, namespace, workloads));
    let mut notes = Vec::from_iter(shared(selector, namespace, workloads));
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
