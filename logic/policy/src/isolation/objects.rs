//! The pods and policies for the members of networks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use ipnetwork::IpNetwork;

use crate::cluster_spec::{
    ClusterNetworkPolicy, ClusterPeer, ClusterPolicySpec, ClusterRule, NamespacedPods, PodPeer,
};
use crate::network;
use crate::object::{Labels, Pod};
use crate::spec::LabelSelector;

/// The reason for a refusal between containers, or of a client outside the cluster.
pub const NO_COMMON_NETWORK: &str = "no common network";
/// The reason for a refusal of a client whose networks are all internal.
pub const INTERNAL_NETWORK: &str = "internal network";
/// The reason for a refusal because of [`Member::unaware_nodes`].
pub const UNACKNOWLEDGED: &str = "networks not acknowledged";

/// Labels. Those of networks and nodes contain a space.
const LOCAL: &str = "local";
const REMOTE: &str = "remote";
const INTERNAL: &str = "internal";
const WITH_DEFAULT: &str = "with-default";
const WITHOUT_DEFAULT: &str = "without-default";

/// An address of a container that has another network than the default one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// The container's networks, except for the default one.
    pub networks: Vec<String>,
    /// Whether the container is in the default network too.
    pub is_in_default: bool,
    /// Whether all its networks are internal.
    pub is_internal: bool,
    /// Whether it runs on the node that the rules are for.
    pub is_local: bool,
    /// The nodes that have not acknowledged the networks of this local address. This node's records of their addresses may be just as old.
    /// Of two containers without a common network, one is outside the default network, so only such an address is closed to these nodes.
    pub unaware_nodes: BTreeSet<String>,
}

/// The addresses of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    /// The ranges of all containers.
    pub cluster_cidrs: Vec<IpNetwork>,
    /// The addresses of the nodes themselves, in these ranges and outside.
    pub hosts: Vec<IpAddr>,
    /// By the name of the node.
    pub node_cidrs: BTreeMap<String, Vec<IpNetwork>>,
}

pub fn pod(address: IpAddr, member: &Member) -> Pod {
    let place = if member.is_local { LOCAL } else { REMOTE };
    let default = if member.is_in_default {
        WITH_DEFAULT
    } else {
        WITHOUT_DEFAULT
    };
    let keys = [place, default]
        .into_iter()
        .chain(member.is_internal.then_some(INTERNAL))
        .map(str::to_owned)
        .chain(member.networks.iter().map(|name| network_label(name)))
        .chain(member.unaware_nodes.iter().map(|name| node_label(name)));
    let uid: Arc<str> = address.to_string().into();
    Pod {
        name: uid.clone(),
        uid,
        namespace: "containers".into(),
        labels: labels(keys).into(),
        addresses: vec![address],
        is_host_network: false,
        // The pods of other nodes need a chain too.
        is_local: true,
        has_ended: false,
        created: 0,
        ports: [].into(),
    }
}

pub fn policies<'a>(
    topology: &Topology,
    members: impl Iterator<Item = &'a Member> + Clone,
) -> Vec<ClusterNetworkPolicy> {
    let local = members.filter(|member| member.is_local);
    let networks: BTreeSet<&String> = local.clone().flat_map(|member| &member.networks).collect();
    let unaware: BTreeSet<&String> = local.flat_map(|member| &member.unaware_nodes).collect();
    let hosts = || ClusterPeer {
        nodes: Some(LabelSelector::default()),
        ..ClusterPeer::default()
    };
    let outside = everything_except(&topology.cluster_cidrs);
    let mut all = vec![
        policy(
            0,
            INTERNAL_NETWORK,
            &[LOCAL, INTERNAL],
            "Deny",
            [vec![], vec![hosts(), outside]],
        ),
        policy(1, "hosts", &[WITHOUT_DEFAULT], "Accept", both(hosts())),
        policy(
            3,
            "decided for the local end",
            &[REMOTE, WITHOUT_DEFAULT],
            "Accept",
            both(pods(&[LOCAL])),
        ),
        policy(
            4,
            &format!("{NO_COMMON_NETWORK} with a member"),
            &[LOCAL, WITH_DEFAULT],
            "Deny",
            both(pods(&[WITHOUT_DEFAULT])),
        ),
        policy(
            4,
            NO_COMMON_NETWORK,
            &[WITHOUT_DEFAULT],
            "Deny",
            [
                vec![everything_except(&[])],
                vec![blocks(&topology.cluster_cidrs)],
            ],
        ),
    ];
    for node in unaware {
        if let Some(cidrs) = topology
            .node_cidrs
            .get(node)
            .filter(|cidrs| !cidrs.is_empty())
        {
            let label = node_label(node);
            let subject = [WITHOUT_DEFAULT, &label];
            all.push(policy(2, &label, &subject, "Deny", both(blocks(cidrs))));
        }
    }
    for label in networks.into_iter().map(|name| network_label(name)) {
        all.push(policy(
            3,
            &label,
            &[LOCAL, &label],
            "Accept",
            both(pods(&[&label])),
        ));
    }
    all
}

/// The reason for which a policy with this name denies.
pub fn reason(policy: &str) -> &'static str {
    let mut reasons = [UNACKNOWLEDGED, INTERNAL_NETWORK].into_iter();
    reasons
        .find(|reason| policy.contains(reason))
        .unwrap_or(NO_COMMON_NETWORK)
}

fn network_label(name: &str) -> String {
    format!("network {name}")
}

fn node_label(name: &str) -> String {
    format!("{UNACKNOWLEDGED} by {name}")
}

fn policy(
    priority: i64,
    name: &str,
    subject: &[&str],
    action: &str,
    [from, to]: [Vec<ClusterPeer>; 2],
) -> ClusterNetworkPolicy {
    let rule = || ClusterRule {
        action: action.to_owned(),
        ..ClusterRule::default()
    };
    ClusterNetworkPolicy {
        name: name.to_owned(),
        spec: ClusterPolicySpec {
            tier: "Admin".to_owned(),
            priority,
            subject: pods(subject).pods,
            ingress: (!from.is_empty()).then(|| {
                vec![ClusterRule {
                    from: Some(from),
                    ..rule()
                }]
            }),
            egress: Some(vec![ClusterRule {
                to: Some(to),
                ..rule()
            }]),
        },
    }
}

/// The peer for both directions.
fn both(peer: ClusterPeer) -> [Vec<ClusterPeer>; 2] {
    [vec![peer.clone()], vec![peer]]
}

/// The pods with all these labels.
fn pods(keys: &[&str]) -> ClusterPeer {
    let pod_selector = LabelSelector {
        match_labels: Some(labels(keys.iter().map(|key| (*key).to_owned()))),
        match_expressions: None,
    };
    let pods = Some(NamespacedPods {
        pod_selector,
        ..NamespacedPods::default()
    });
    ClusterPeer {
        pods: PodPeer {
            namespaces: None,
            pods,
        },
        ..ClusterPeer::default()
    }
}

fn labels(keys: impl Iterator<Item = String>) -> Labels {
    keys.map(|key| (key, String::new())).collect()
}

fn blocks(cidrs: &[IpNetwork]) -> ClusterPeer {
    ClusterPeer {
        networks: Some(cidrs.iter().map(ToString::to_string).collect()),
        ..ClusterPeer::default()
    }
}

fn everything_except(cidrs: &[IpNetwork]) -> ClusterPeer {
    let unspecified: [IpAddr; 2] = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
    let families = unspecified
        .into_iter()
        .flat_map(|any| IpNetwork::new(any, 0));
    blocks(&network::union(&Vec::from_iter(
        families.map(|any| (any, cidrs.to_vec())),
    )))
}
