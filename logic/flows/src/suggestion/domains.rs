//! ClusterNetworkPolicies for the domain names that a workload has connected to.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use policy::{
    ClusterPeer, ClusterPolicySpec, ClusterProtocol, ClusterRule, DestinationPort, LabelSelector,
    NamespacedPods, PodPeer, Protocol, ProtocolMatch,
};

use super::selector::Selector;
use crate::replay::NAMESPACE_NAME;

/// The maximum length of each list in a ClusterNetworkPolicy.
const MAX_ITEMS: usize = 25;
/// The lowest precedence, so that the administrator's own rules come first.
const PRIORITY: i64 = 1000;

/// The names by port. `None` stands for a protocol without ports.
pub type Names = BTreeMap<Option<(Protocol, u16)>, BTreeSet<Arc<str>>>;

/// The policies that let the selected pods reach the names. The API limits each list to
/// [`MAX_ITEMS`], so names are split into several peers, peers into several rules, and rules into
/// several policies.
pub fn specs(namespace: &str, pods: &LabelSelector, names: &Names) -> Vec<ClusterPolicySpec> {
    let mut rules = Vec::new();
    for (port, names) in names {
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        let peers: Vec<_> = names
            .chunks(MAX_ITEMS)
            .map(|names| ClusterPeer {
                domain_names: Some(names.to_vec()),
                ..ClusterPeer::default()
            })
            .collect();
        rules.extend(peers.chunks(MAX_ITEMS).map(|peers| ClusterRule {
            action: "Accept".into(),
            from: None,
            to: Some(peers.to_vec()),
            protocols: port.map(|port| vec![protocol(port)]),
        }));
    }
    let pods = NamespacedPods {
        namespace_selector: Selector::of_label(NAMESPACE_NAME, namespace).to_api(),
        pod_selector: pods.clone(),
    };
    rules
        .chunks(MAX_ITEMS)
        .map(|rules| ClusterPolicySpec {
            // The API allows `domainNames` only in this tier.
            tier: "Admin".into(),
            priority: PRIORITY,
            subject: PodPeer {
                namespaces: None,
                pods: Some(pods.clone()),
            },
            ingress: None,
            egress: Some(rules.to_vec()),
        })
        .collect()
}

/// The element of `protocols` for one port.
fn protocol((protocol, port): (Protocol, u16)) -> ClusterProtocol {
    let ports = Some(ProtocolMatch {
        destination_port: Some(DestinationPort {
            number: Some(port.into()),
            range: None,
        }),
    });
    let mut element = ClusterProtocol::default();
    match protocol {
        Protocol::Tcp => element.tcp = ports,
        Protocol::Udp => element.udp = ports,
        Protocol::Sctp => element.sctp = ports,
    }
    element
}
