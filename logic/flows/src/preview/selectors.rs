//! Finds selectors in proposed policies that match no current or recorded pod. The cause is often a
//! misspelt label.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use policy::{ClusterPolicySpec, LabelSelector, Labels, Namespace, NetworkPolicy, PodPeer};

use crate::end::Pod;
use crate::listing::Listing;
use crate::objects::Objects;
use crate::proposal::{AnyPolicy, Proposal};

/// A place in a policy that selects pods.
struct Selection<'a> {
    /// The path below `spec`.
    field: String,
    /// `None` means the policy's own namespace.
    namespaces: Option<&'a LabelSelector>,
    /// `None` means all pods in the selected namespaces.
    pods: Option<&'a LabelSelector>,
}

/// The distinct labels of pods, by namespace.
type LabelsByNamespace<'a> = HashMap<&'a str, HashSet<&'a Labels>>;

/// A warning for each selector of the proposed policies that matches neither one of `pods` nor a
/// pod in the listing.
pub fn unmatched(
    proposal: &Proposal,
    objects: &Objects,
    pods: &[Arc<Pod>],
    listing: &Listing,
) -> Vec<String> {
    let known = known_labels(pods, listing);
    let mut warnings = Vec::new();
    for (name, policy) in &proposal.applied {
        let selections = match policy {
            AnyPolicy::Namespaced(policy) => of_policy(policy),
            AnyPolicy::Cluster(policy) => of_cluster_policy(&policy.spec),
        };
        let own_namespace = match policy {
            AnyPolicy::Namespaced(policy) => policy.namespace.as_str(),
            // Unused: every selection in a cluster policy has a namespace selector.
            AnyPolicy::Cluster(_) => "",
        };
        for selection in selections {
            if !selection.matches_any(own_namespace, &objects.namespaces, &known) {
                warnings.push(format!(
                    "{name}: the selector spec.{} matches no pod: check its labels",
                    selection.field
                ));
            }
        }
    }
    warnings
}

/// The labels of the current pods and of the pods in the flows.
fn known_labels<'a>(pods: &'a [Arc<Pod>], listing: &'a Listing) -> LabelsByNamespace<'a> {
    let recorded = listing
        .flows
        .iter()
        .flat_map(|flow| [&flow.client.pod, &flow.server.pod])
        .flatten();
    let mut known = LabelsByNamespace::new();
    for pod in pods.iter().chain(recorded) {
        let namespace = pod.namespace.as_deref().unwrap_or_default();
        known.entry(namespace).or_default().insert(&pod.labels);
    }
    known
}

impl Selection<'_> {
    /// Whether any pod with `known` labels is selected. `own_namespace` is the policy's namespace.
    fn matches_any(
        &self,
        own_namespace: &str,
        namespaces: &[Namespace],
        known: &LabelsByNamespace<'_>,
    ) -> bool {
        let is_selected = |namespace: &&Namespace| match self.namespaces {
            Some(selector) => selector.matches(&namespace.labels),
            None => namespace.name == own_namespace,
        };
        namespaces
            .iter()
            .filter(is_selected)
            .filter_map(|namespace| known.get(namespace.name.as_str()))
            .flatten()
            .any(|labels| self.pods.is_none_or(|selector| selector.matches(labels)))
    }
}

/// The selections of a NetworkPolicy: its `podSelector`, and each peer that is not an `ipBlock`.
fn of_policy(NetworkPolicy { spec, .. }: &NetworkPolicy) -> Vec<Selection<'_>> {
    let mut selections = vec![Selection {
        field: "podSelector".into(),
        namespaces: None,
        pods: spec.pod_selector.as_ref(),
    }];
    let sources = numbered("ingress", &spec.ingress)
        .flat_map(|(path, rule)| numbered(&format!("{path}.from"), &rule.from));
    let destinations = numbered("egress", &spec.egress)
        .flat_map(|(path, rule)| numbered(&format!("{path}.to"), &rule.to));
    for (field, peer) in sources.chain(destinations) {
        if peer.ip_block.is_none() {
            selections.push(Selection {
                field,
                namespaces: peer.namespace_selector.as_ref(),
                pods: peer.pod_selector.as_ref(),
            });
        }
    }
    selections
}

/// The selections of a ClusterNetworkPolicy: its subject, and each peer with pods or namespaces.
fn of_cluster_policy(spec: &ClusterPolicySpec) -> Vec<Selection<'_>> {
    let mut places = vec![("subject".to_owned(), &spec.subject)];
    for (path, rule) in numbered("ingress", &spec.ingress).chain(numbered("egress", &spec.egress)) {
        let sources = numbered(&format!("{path}.from"), &rule.from);
        let destinations = numbered(&format!("{path}.to"), &rule.to);
        for (field, peer) in sources.chain(destinations) {
            places.push((field, &peer.pods));
        }
    }
    places
        .into_iter()
        .filter_map(|(field, peer)| of_pod_peer(field, peer))
        .collect()
}

/// The selection of a subject or peer; `None` if it has neither `namespaces` nor `pods`.
fn of_pod_peer(field: String, peer: &PodPeer) -> Option<Selection<'_>> {
    let namespaces = match &peer.namespaces {
        Some(selector) => selector,
        None => &peer.pods.as_ref()?.namespace_selector,
    };
    Some(Selection {
        field,
        namespaces: Some(namespaces),
        pods: peer.pods.as_ref().map(|pods| &pods.pod_selector),
    })
}

/// The items of an optional list, each with its path, such as `ingress[0]`.
fn numbered<'a, T>(
    path: &str,
    items: &'a Option<Vec<T>>,
) -> impl Iterator<Item = (String, &'a T)> + use<'a, T> {
    let path = path.to_owned();
    items
        .iter()
        .flatten()
        .enumerate()
        .map(move |(index, item)| (format!("{path}[{index}]"), item))
}
