//! The selectors of proposed policies that match no current or recorded pod, which is often a misspelt label.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use policy::{ClusterPolicySpec, LabelSelector, Labels, NetworkPolicy, PodPeer};

use crate::end::Pod;
use crate::listing::Listing;
use crate::objects::Objects;
use crate::proposal::{AnyPolicy, Proposal};

struct Selection<'a> {
    field: String,
    /// `None` for the namespace of the policy.
    namespaces: Option<&'a LabelSelector>,
    pods: Option<&'a LabelSelector>,
}

pub fn unmatched(
    proposal: &Proposal,
    objects: &Objects,
    pods: &[Arc<Pod>],
    listing: &Listing,
) -> Vec<String> {
    let recorded = listing
        .flows
        .iter()
        .flat_map(|flow| [&flow.client.pod, &flow.server.pod])
        .flatten();
    let mut known: HashMap<&str, HashSet<&Labels>> = HashMap::new();
    for pod in pods.iter().chain(recorded) {
        known
            .entry(pod.namespace.as_deref().unwrap_or_default())
            .or_default()
            .insert(&pod.labels);
    }
    let mut warnings = Vec::new();
    for (name, policy) in &proposal.applied {
        let (own, selections) = match policy {
            AnyPolicy::Namespaced(policy) => (policy.namespace.as_str(), of_policy(policy)),
            AnyPolicy::Cluster(policy) => ("", of_cluster_policy(&policy.spec)),
        };
        for Selection {
            field,
            namespaces,
            pods,
        } in selections
        {
            let selected = objects.namespaces.iter().filter(|found| {
                namespaces.map_or(found.name == own, |selector| {
                    selector.matches(&found.labels)
                })
            });
            let mut labels = selected
                .filter_map(|found| known.get(found.name.as_str()))
                .flatten();
            if !labels.any(|labels| pods.is_none_or(|selector| selector.matches(labels))) {
                warnings.push(format!(
                    "{name}: the selector spec.{field} matches no pod: check its labels"
                ));
            }
        }
    }
    warnings
}

fn of_policy(NetworkPolicy { spec, .. }: &NetworkPolicy) -> Vec<Selection<'_>> {
    let ingress = numbered("ingress", &spec.ingress)
        .flat_map(|(path, rule)| numbered(&format!("{path}.from"), &rule.from));
    let egress = numbered("egress", &spec.egress)
        .flat_map(|(path, rule)| numbered(&format!("{path}.to"), &rule.to));
    let peers = ingress
        .chain(egress)
        .filter(|(_, peer)| peer.ip_block.is_none());
    let peers = peers.map(|(field, peer)| Selection {
        field,
        namespaces: peer.namespace_selector.as_ref(),
        pods: peer.pod_selector.as_ref(),
    });
    [Selection {
        field: "podSelector".into(),
        namespaces: None,
        pods: spec.pod_selector.as_ref(),
    }]
    .into_iter()
    .chain(peers)
    .collect()
}

fn of_cluster_policy(spec: &ClusterPolicySpec) -> Vec<Selection<'_>> {
    let rules = numbered("ingress", &spec.ingress).chain(numbered("egress", &spec.egress));
    let peers = rules.flat_map(|(path, rule)| {
        numbered(&format!("{path}.from"), &rule.from)
            .chain(numbered(&format!("{path}.to"), &rule.to))
    });
    let all = [("subject".into(), &spec.subject)]
        .into_iter()
        .chain(peers.map(|(field, peer)| (field, &peer.pods)));
    all.filter_map(|(field, PodPeer { namespaces, pods })| {
        let namespaces = namespaces
            .as_ref()
            .or(pods.as_ref().map(|pods| &pods.namespace_selector))?;
        Some(Selection {
            field,
            namespaces: Some(namespaces),
            pods: pods.as_ref().map(|pods| &pods.pod_selector),
        })
    })
    .collect()
}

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
