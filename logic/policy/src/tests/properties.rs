//! Random objects and sequences of changes.

use std::net::IpAddr;

use proptest::collection::{btree_map, vec};
use proptest::option::{of, weighted};
use proptest::prelude::*;
use proptest::sample::{select, subsequence};

use super::cluster_properties;
use super::world::{Change, NODES, NodeObject, PodOnNode};
use crate::{
    EgressRule, IngressRule, IpBlock, LabelRequirement, LabelSelector, Labels, NamedPort,
    Namespace, NetworkPolicy, Node, Pod, PolicyPeer, PolicyPort, PolicySpec, PortValue, Protocol,
};

const NAMESPACES: [&str; 3] = ["x", "y", "z"];
const POD_ADDRESSES: [&str; 8] = [
    "10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4", "10.0.0.5", "fd00::1", "fd00::2", "fd00::3",
];
const OTHER_ADDRESSES: [&str; 2] = ["192.0.2.1", "2001:db8::1"];
/// Overlay addresses of two nodes, the first of them in the blocks of the pods.
const OVERLAY_ADDRESSES: [[&str; 2]; 2] = [["10.0.0.0", "fd00::"], ["10.9.0.0", "fd09::"]];
pub const PORTS: [Option<(Protocol, u16)>; 5] = [
    None,
    Some((Protocol::Tcp, 80)),
    Some((Protocol::Tcp, 81)),
    Some((Protocol::Udp, 80)),
    Some((Protocol::Sctp, 8080)),
];

/// The addresses of pods, nodes and other hosts.
pub fn addresses() -> Vec<IpAddr> {
    POD_ADDRESSES
        .into_iter()
        .chain(OTHER_ADDRESSES)
        .chain(OVERLAY_ADDRESSES.into_iter().flatten())
        .map(|address| address.parse().unwrap())
        .collect()
}

pub fn change() -> impl Strategy<Value = Change> {
    let name = || select(&["a", "b", "c", "d"][..]).prop_map(String::from);
    prop_oneof![
        2 => (namespace(), labels())
            .prop_map(|(name, labels)| Change::SetNamespace(Namespace { name, labels })),
        1 => namespace().prop_map(Change::RemoveNamespace),
        6 => (namespace(), name(), spec())
            .prop_map(|(namespace, name, spec)| NetworkPolicy { namespace, name, spec })
            .prop_map(Change::SetPolicy),
        2 => (namespace(), name()).prop_map(|(namespace, name)| Change::RemovePolicy(namespace, name)),
        4 => cluster_properties::policy().prop_map(Change::SetClusterPolicy),
        1 => cluster_properties::name().prop_map(Change::RemoveClusterPolicy),
        8 => pod().prop_map(Change::SetPod),
        2 => uid().prop_map(Change::RemovePod),
        2 => nodes().prop_map(Change::SetNodes),
        3 => vec(labeled_node(), 0..4).prop_map(Change::SetLabeledNodes),
    ]
}

fn namespace() -> impl Strategy<Value = String> {
    select(&NAMESPACES[..]).prop_map(String::from)
}

fn labels() -> impl Strategy<Value = Labels> {
    btree_map(key(), value(), 0..3)
}

fn key() -> impl Strategy<Value = String> {
    select(&["app", "tier"][..]).prop_map(String::from)
}

fn value() -> impl Strategy<Value = String> {
    select(&["1", "2", "3"][..]).prop_map(String::from)
}

fn uid() -> impl Strategy<Value = String> {
    (0..10u8).prop_map(|number| number.to_string())
}

fn pod() -> impl Strategy<Value = PodOnNode> {
    let port_name = select(&["http", "dns"][..]).prop_map(String::from);
    let protocol = select(&[Protocol::Tcp, Protocol::Udp, Protocol::Sctp][..]);
    let port = (port_name, protocol, select(&[80, 81, 8080][..]));
    let port = port.prop_map(|(name, protocol, number)| NamedPort {
        name,
        protocol,
        number,
    });
    let addresses = subsequence(&POD_ADDRESSES[..], 0..3)
        .prop_map(|addresses| addresses.into_iter().map(|text| text.parse().unwrap()));
    let state = (
        prop::bool::weighted(0.1),
        prop::bool::weighted(0.1),
        0..3u64,
    );
    let identity = (uid(), namespace(), 0..NODES);
    (identity, labels(), addresses, state, vec(port, 0..3)).prop_map(
        |((uid, namespace, node), labels, addresses, state, ports)| {
            let (is_host_network, has_ended, created) = state;
            let pod = Pod {
                name: format!("pod-{uid}").into(),
                uid: uid.into(),
                namespace: namespace.into(),
                labels: labels.into(),
                addresses: addresses.collect(),
                is_host_network,
                is_local: false,
                has_ended,
                created,
                ports: ports.into(),
            };
            PodOnNode { node, pod }
        },
    )
}

fn nodes() -> impl Strategy<Value = Vec<Node>> {
    let outer = [
        "192.0.2.1",
        "192.0.3.1",
        "10.0.0.3",
        "2001:db8::1",
        "fd00::1",
    ];
    let outer = vec(subsequence(outer.to_vec(), 0..4), OVERLAY_ADDRESSES.len());
    let parse = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect();
    (outer, 0..=OVERLAY_ADDRESSES.len()).prop_map(move |(outer, number)| {
        let nodes = outer.iter().zip(OVERLAY_ADDRESSES).take(number);
        let nodes = nodes.map(|(outer, overlay)| Node {
            addresses: parse(outer),
            overlay_addresses: parse(&overlay),
        });
        nodes.collect()
    })
}

/// Its addresses may be those of other nodes and of pods.
fn labeled_node() -> impl Strategy<Value = NodeObject> {
    (labels(), subsequence(addresses(), 0..5))
        .prop_map(|(labels, addresses)| NodeObject { labels, addresses })
}

fn spec() -> impl Strategy<Value = PolicySpec> {
    let policy_type = prop_oneof![
        9 => select(&["Ingress", "Egress"][..]),
        1 => Just("Other"),
    ];
    let rule = || {
        (
            weighted(0.8, vec(peer(), 0..3)),
            weighted(0.6, vec(port(), 0..3)),
        )
    };
    let ingress = rule().prop_map(|(from, ports)| IngressRule { from, ports });
    let egress = rule().prop_map(|(to, ports)| EgressRule { to, ports });
    let types = vec(policy_type.prop_map(String::from), 0..3);
    let rules = (of(vec(ingress, 0..3)), of(vec(egress, 0..3)));
    (of(selector()), of(types), rules).prop_map(
        |(pod_selector, policy_types, (ingress, egress))| PolicySpec {
            pod_selector,
            policy_types,
            ingress,
            egress,
        },
    )
}

pub fn selector() -> impl Strategy<Value = LabelSelector> {
    let operator = prop_oneof![
        6 => select(&["In", "NotIn"][..]).prop_flat_map(|name| (Just(name), vec(value(), 1..3))),
        4 => select(&["Exists", "DoesNotExist"][..]).prop_map(|name| (name, Vec::new())),
        1 => (select(&["In", "Exists", "Gt"][..]), vec(value(), 0..2)),
    ];
    let expression = (key(), operator).prop_map(|(key, (operator, values))| LabelRequirement {
        key,
        operator: operator.into(),
        values: (!values.is_empty()).then_some(values),
    });
    let labels = btree_map(key(), value(), 0..2);
    (of(labels), weighted(0.3, vec(expression, 0..3))).prop_map(
        |(match_labels, match_expressions)| LabelSelector {
            match_labels,
            match_expressions,
        },
    )
}

fn peer() -> impl Strategy<Value = PolicyPeer> {
    let by_label = (of(selector()), of(selector()));
    let by_label = by_label.prop_map(|(pod_selector, namespace_selector)| PolicyPeer {
        pod_selector,
        namespace_selector,
        ip_block: None,
    });
    let by_address = (cidr(), of(vec(cidr(), 0..3)));
    let by_address = by_address.prop_map(|(cidr, except)| PolicyPeer {
        ip_block: Some(IpBlock { cidr, except }),
        ..PolicyPeer::default()
    });
    let both = (selector(), cidr()).prop_map(|(selector, cidr)| PolicyPeer {
        pod_selector: Some(selector),
        ip_block: Some(IpBlock { cidr, except: None }),
        ..PolicyPeer::default()
    });
    prop_oneof![12 => by_label, 6 => by_address, 1 => both]
}

pub fn cidr() -> impl Strategy<Value = String> {
    let valid = [
        "0.0.0.0/0",
        "10.0.0.0/24",
        "10.0.0.3/30",
        "10.0.0.2/31",
        "10.0.0.4/32",
        "192.0.2.0/24",
        "::/0",
        "fd00::/64",
        "fd00::2/127",
        "fd00::1/128",
    ];
    let invalid = ["10.0.0.1", "10.0.0.0/33", "fd00::/-1", ""];
    prop_oneof![
        20 => select(valid.to_vec()),
        1 => select(invalid.to_vec()),
    ]
    .prop_map(String::from)
}

fn port() -> impl Strategy<Value = PolicyPort> {
    let protocol = prop_oneof![
        20 => select(&["TCP", "UDP", "SCTP"][..]),
        1 => select(&["ICMP", "tcp"][..]),
    ];
    let number = prop_oneof![
        20 => select(&[79, 80, 81, 8080][..]),
        1 => select(&[-1, 0, 65536][..]),
    ];
    let name = select(&["http", "dns", "missing"][..]);
    let port = prop_oneof![
        2 => number.clone().prop_map(PortValue::Number),
        1 => name.prop_map(|name| PortValue::Name(name.into())),
    ];
    let protocol = of(protocol.prop_map(String::from));
    (protocol, weighted(0.8, port), weighted(0.2, number)).prop_map(|(protocol, port, end_port)| {
        PolicyPort {
            protocol,
            port,
            end_port,
        }
    })
}
