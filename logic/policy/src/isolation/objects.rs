//! The pods and policies for the residents of networks.
//!
//! Each [`Resident`] becomes a pod whose labels say where it runs and which networks it is in.
//! Policies in the `Admin` tier select pods by these labels. When a policy denies a connection, the
//! policy's priority determines which reason is reported.
//!
//! A source address counts as being in all networks of its container, because the container's
//! routes may choose any of the container's addresses. A destination address is only in the
//! networks to which its own interface is *attached*. An address is *closed* if its interface is
//! not attached to the default network.
//!
//! A network with a port list is *limited*. If only such networks lead to an address, the `Admin`
//! tier passes the connection on. The `Baseline` tier then accepts the ports of every limited network
//! that the two containers share. With two steps, the rules don't grow with the pairs of networks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use base::{PortList, PortRange, Protocol};
use ipnetwork::IpNetwork;

use crate::cluster_spec::{
    ClusterNetworkPolicy, ClusterPeer, ClusterPolicySpec, ClusterProtocol, ClusterRule,
    DestinationPort, DestinationRange, NamespacedPods, PodPeer, ProtocolMatch,
};
use crate::network;
use crate::object::{Labels, Pod};
use crate::policy::cluster_policy_name;
use crate::rules::{ChainRule, Verdict};
use crate::spec::LabelSelector;

/// Refusal reason for traffic between containers, or from a client outside the cluster.
pub const NO_COMMON_NETWORK: &str = "no common network";
/// Refusal reason if the two ends have networks in common, but none of those networks allows the
/// port.
pub const PORT_NOT_ALLOWED: &str = "port not allowed";
/// Refusal reason for a client whose networks are all internal.
pub const INTERNAL_NETWORK: &str = "internal network";
/// Refusal reason for traffic blocked by [`Resident::unaware_nodes`].
pub const UNACKNOWLEDGED: &str = "networks not acknowledged";

// The fixed labels. Network and node labels contain a space, so they can't collide with these.
const LOCAL: &str = "local";
const REMOTE: &str = "remote";
const INTERNAL: &str = "internal";
const WITH_DEFAULT: &str = "with-default";
const WITHOUT_DEFAULT: &str = "without-default";
const OPEN: &str = "open";
const CLOSED: &str = "closed";
const WITH_UNAWARE_NODES: &str = "with-unaware-nodes";

/// An address of a container that is in a non-default network.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resident {
    /// The container's networks, except for the default one.
    pub networks: Vec<String>,
    /// Whether the container is in the default network too.
    pub is_in_default: bool,
    /// The networks of the address's interface, except for the default one.
    pub attached: Vec<String>,
    /// Whether the interface is in the default network too.
    pub is_attached_to_default: bool,
    /// The allowed ports of each network in `attached` that restricts its ports. Ignored unless the
    /// resident is local.
    pub ports: BTreeMap<String, PortList>,
    /// Whether all its networks are internal.
    pub is_internal: bool,
    /// Whether it runs on the node that the rules are for.
    pub is_local: bool,
    /// For a local address: the nodes that haven't acknowledged the address's networks. Our view of
    /// those nodes' containers may be out of date too, so traffic between those containers and this
    /// address is denied. Only *closed* addresses need this, because two addresses in the default
    /// network may always communicate.
    pub unaware_nodes: BTreeSet<String>,
}

/// The addresses of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    /// The ranges of all containers.
    pub cluster_cidrs: Vec<IpNetwork>,
    /// The nodes' own addresses, both inside and outside these ranges.
    pub hosts: Vec<IpAddr>,
    /// Pod CIDRs by node name.
    pub node_cidrs: BTreeMap<String, Vec<IpNetwork>>,
}

/// Policy priorities; lower values are evaluated first. The numbers feed into the hashes in chain
/// names. Most packets stay within a network, so that rule comes before the rule for hosts.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Priority {
    InternalNetwork = 0,
    UnawareHosts = 1,
    UnawareNodes = 2,
    CommonNetwork = 3,
    Hosts = 4,
    LimitedNetwork = 5,
    NoCommonNetwork = 6,
    // The rest is in the `Baseline` tier.
    DefaultNetwork = 7,
    ListedPort = 8,
    UnlistedPort = 9,
}

/// The peers of a policy's ingress rule and of its egress rule.
struct Peers {
    from: Vec<ClusterPeer>,
    to: Vec<ClusterPeer>,
}

impl Peers {
    fn both_directions(peer: ClusterPeer) -> Self {
        Self {
            from: vec![peer.clone()],
            to: vec![peer],
        }
    }

    fn ingress(peer: ClusterPeer) -> Self {
        Self {
            from: vec![peer],
            to: Vec::new(),
        }
    }

    fn egress(peer: ClusterPeer) -> Self {
        Self {
            from: Vec::new(),
            to: vec![peer],
        }
    }
}

/// The pod that stands for a resident. Its UID is the address.
pub fn pod(address: IpAddr, resident: &Resident) -> Pod {
    let place = if resident.is_local { LOCAL } else { REMOTE };
    let default = if resident.is_in_default {
        WITH_DEFAULT
    } else {
        WITHOUT_DEFAULT
    };
    let openness = if resident.is_attached_to_default {
        OPEN
    } else {
        CLOSED
    };
    let mut keys = Vec::from([place, default, openness].map(str::to_owned));
    if resident.is_internal {
        keys.push(INTERNAL.to_owned());
    }
    if !resident.unaware_nodes.is_empty() {
        keys.push(WITH_UNAWARE_NODES.to_owned());
    }
    keys.extend(resident.networks.iter().map(|name| network_label(name)));
    keys.extend(resident.attached.iter().map(|name| attached_label(name)));
    keys.extend(resident.unaware_nodes.iter().map(|name| node_label(name)));
    let uid: Arc<str> = address.to_string().into();
    Pod {
        name: uid.clone(),
        uid,
        namespace: "containers".into(),
        labels: labels(keys.into_iter()).into(),
        addresses: vec![address],
        is_host_network: false,
        // The pods of other nodes need a chain too.
        is_local: true,
        has_ended: false,
        created: 0,
        ports: [].into(),
    }
}

/// The policies for the networks of the local residents. The first matching policy decides, in the
/// order of the priorities.
pub fn policies<'a>(
    topology: &Topology,
    residents: impl Iterator<Item = &'a Resident> + Clone,
) -> Vec<ClusterNetworkPolicy> {
    let local = residents.filter(|resident| resident.is_local);
    let networks: BTreeSet<&String> = local
        .clone()
        .flat_map(|resident| &resident.networks)
        .collect();
    let lists = port_lists(local.clone());
    let unaware_nodes: BTreeSet<&String> =
        local.flat_map(|resident| &resident.unaware_nodes).collect();
    let mut all = fixed_policies(&topology.cluster_cidrs);
    // Deny traffic between a closed address and the nodes that have not acknowledged the address's
    // networks.
    for node in unaware_nodes {
        if let Some(cidrs) = topology.node_cidrs.get(node)
            && !cidrs.is_empty()
        {
            let label = node_label(node);
            let subject = [CLOSED, &label];
            let peers = Peers::both_directions(blocks(cidrs));
            all.push(policy(
                Priority::UnawareNodes,
                &label,
                &subject,
                "Deny",
                peers,
            ));
        }
    }
    for network in networks {
        all.extend(network_policies(network, lists.get(network)));
    }
    if !lists.is_empty() {
        // An interface can be attached to both the default network and a limited one.
        let name = "default network";
        all.extend(between(
            Priority::DefaultNetwork,
            name,
            [WITH_DEFAULT, OPEN],
            "Accept",
        ));
    }
    all
}

/// Lets a network's containers reach the addresses that are attached to it.
fn network_policies(network: &str, list: Option<&PortList>) -> Vec<ClusterNetworkPolicy> {
    let (member, attached) = (network_label(network), attached_label(network));
    let ends = [member.as_str(), &attached];
    let Some(list) = list else {
        return between(Priority::CommonNetwork, &member, ends, "Accept").into();
    };
    let mut all = Vec::from(between(Priority::LimitedNetwork, &member, ends, "Pass"));
    let name = format!("{member} unlisted");
    all.extend(between(Priority::UnlistedPort, &name, ends, "Deny"));
    // A rule with an empty port list would allow everything.
    if !list.ranges().is_empty() {
        let name = format!("{member} ports");
        let peers = Peers::both_directions(pods(&[&member]));
        let mut listed = policy(
            Priority::ListedPort,
            &name,
            &[LOCAL, &member],
            "Accept",
            peers,
        );
        let spec = &mut listed.spec;
        for rule in spec.ingress.iter_mut().chain(&mut spec.egress).flatten() {
            rule.protocols = Some(list.ranges().iter().map(protocol).collect());
        }
        all.push(listed);
    }
    all
}

/// The policies for the local ends of connections from the pods with one label to the pods with
/// another.
fn between(
    priority: Priority,
    name: &str,
    [source, destination]: [&str; 2],
    action: &str,
) -> [ClusterNetworkPolicy; 2] {
    [
        (name.to_owned(), source, Peers::egress(pods(&[destination]))),
        (
            format!("{name} attached"),
            destination,
            Peers::ingress(pods(&[source])),
        ),
    ]
    .map(|(name, subject, peers)| policy(priority, &name, &[LOCAL, subject], action, peers))
}

/// The allowed ports of each network that restricts its ports, according to the `local` residents.
/// If the residents' lists for a network differ, only their intersection is allowed.
pub fn port_lists<'a>(local: impl Iterator<Item = &'a Resident>) -> BTreeMap<String, PortList> {
    let lists = local.flat_map(|resident| &resident.ports);
    PortList::common(lists.map(|(network, list)| (network.as_str(), list)))
}

fn protocol(range: &PortRange) -> ClusterProtocol {
    let (start, end) = (range.first.into(), range.last.into());
    // A range must span more than one port, so a single port is given as `number`.
    let port = DestinationPort {
        number: (start == end).then_some(start),
        range: (start != end).then_some(DestinationRange { start, end }),
    };
    let of = |protocol: Protocol| {
        (range.protocol == protocol).then(|| ProtocolMatch {
            destination_port: Some(port.clone()),
        })
    };
    ClusterProtocol {
        tcp: of(Protocol::Tcp),
        udp: of(Protocol::Udp),
        sctp: of(Protocol::Sctp),
        destination_named_port: None,
    }
}

/// The policies that do not depend on the residents.
fn fixed_policies(cluster_cidrs: &[IpNetwork]) -> Vec<ClusterNetworkPolicy> {
    let hosts = ClusterPeer {
        nodes: Some(LabelSelector::default()),
        ..ClusterPeer::default()
    };
    vec![
        // A container with only internal networks can't connect to hosts or to anything outside the
        // cluster.
        policy(
            Priority::InternalNetwork,
            INTERNAL_NETWORK,
            &[LOCAL, INTERNAL],
            "Deny",
            Peers {
                from: Vec::new(),
                to: vec![hosts.clone(), everything_except(cluster_cidrs)],
            },
        ),
        // An unaware node's pod CIDRs include its host addresses, which must stay reachable.
        policy(
            Priority::UnawareHosts,
            "unaware hosts",
            &[CLOSED, WITH_UNAWARE_NODES],
            "Accept",
            Peers::both_directions(hosts.clone()),
        ),
        // The hosts reach all containers, and the containers that are not internal reach the hosts.
        policy(
            Priority::Hosts,
            "hosts",
            &[CLOSED],
            "Accept",
            Peers::both_directions(hosts),
        ),
        // For traffic between a remote and a local resident, the local resident's chain decides.
        policy(
            Priority::CommonNetwork,
            "decided for the local end",
            &[REMOTE, CLOSED],
            "Accept",
            Peers::both_directions(pods(&[LOCAL])),
        ),
        // The next two policies separate the default network from the others. Membership in the
        // default network gives no access to closed addresses. A container outside the default
        // network has no access to the default network's addresses.
        policy(
            Priority::NoCommonNetwork,
            &format!("{NO_COMMON_NETWORK} with the destination"),
            &[LOCAL, WITH_DEFAULT],
            "Deny",
            Peers::egress(pods(&[CLOSED])),
        ),
        policy(
            Priority::NoCommonNetwork,
            &format!("{NO_COMMON_NETWORK} with the source"),
            &[LOCAL, OPEN],
            "Deny",
            Peers::ingress(pods(&[WITHOUT_DEFAULT])),
        ),
        // Deny all other traffic to a closed address.
        policy(
            Priority::NoCommonNetwork,
            CLOSED,
            &[CLOSED],
            "Deny",
            Peers::ingress(everything_except(&[])),
        ),
        // Deny all other traffic into the cluster from a container outside the default network.
        policy(
            Priority::NoCommonNetwork,
            NO_COMMON_NETWORK,
            &[WITHOUT_DEFAULT],
            "Deny",
            Peers::egress(blocks(cluster_cidrs)),
        ),
    ]
}

/// The refusal reason to report for a denying policy.
pub fn reason(policy: &ClusterNetworkPolicy) -> &'static str {
    let priority = policy.spec.priority;
    if priority == Priority::InternalNetwork as i64 {
        INTERNAL_NETWORK
    } else if priority == Priority::UnawareNodes as i64 {
        UNACKNOWLEDGED
    } else if priority == Priority::UnlistedPort as i64 {
        PORT_NOT_ALLOWED
    } else {
        NO_COMMON_NETWORK
    }
}

/// Whether this is a network's accepting rule in a local resident's chain. The other end's chain allows
/// everything that such a rule allows, so the kernel doesn't need to evaluate that chain.
pub fn is_network_rule(rule: &ChainRule) -> bool {
    let prefix = cluster_policy_name(&network_label(""));
    rule.verdict == Verdict::Allow && rule.policy.starts_with(&*prefix)
}

/// The label of a network's containers. The names of the network's policies start with it too.
fn network_label(name: &str) -> String {
    format!("network {name}")
}

/// The label of addresses that are attached to a network.
fn attached_label(name: &str) -> String {
    format!("{} attached", network_label(name))
}

/// The label of a resident whose networks the node `name` has not acknowledged.
fn node_label(name: &str) -> String {
    format!("{UNACKNOWLEDGED} by {name}")
}

/// Builds a policy for the pods that have all the labels in `subject`. The policy has an ingress
/// rule, an egress rule or both, depending on the directions in `peers`.
fn policy(
    priority: Priority,
    name: &str,
    subject: &[&str],
    action: &str,
    peers: Peers,
) -> ClusterNetworkPolicy {
    let rule = || ClusterRule {
        action: action.to_owned(),
        ..ClusterRule::default()
    };
    let ingress = (!peers.from.is_empty()).then(|| {
        vec![ClusterRule {
            from: Some(peers.from),
            ..rule()
        }]
    });
    let egress = (!peers.to.is_empty()).then(|| {
        vec![ClusterRule {
            to: Some(peers.to),
            ..rule()
        }]
    });
    let tier = if priority < Priority::DefaultNetwork {
        "Admin"
    } else {
        "Baseline"
    };
    ClusterNetworkPolicy {
        name: name.to_owned(),
        spec: ClusterPolicySpec {
            tier: tier.to_owned(),
            priority: priority as i64,
            subject: pods(subject).pods,
            ingress,
            egress,
        },
    }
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

/// Labels with these keys and empty values.
fn labels(keys: impl Iterator<Item = String>) -> Labels {
    keys.map(|key| (key, String::new())).collect()
}

fn blocks(cidrs: &[IpNetwork]) -> ClusterPeer {
    ClusterPeer {
        networks: Some(cidrs.iter().map(ToString::to_string).collect()),
        ..ClusterPeer::default()
    }
}

/// The peer with all addresses of both families, except those in `cidrs`.
fn everything_except(cidrs: &[IpNetwork]) -> ClusterPeer {
    let families = network::all_addresses().map(|family| (family, cidrs.to_vec()));
    blocks(&network::union(&families.collect::<Vec<_>>()))
}
