//! Random ClusterNetworkPolicies.

use proptest::collection::vec;
use proptest::option::{of, weighted};
use proptest::prelude::*;
use proptest::sample::select;

use super::properties::{cidr, selector};
use crate::{
    ClusterNetworkPolicy, ClusterPeer, ClusterPolicySpec, ClusterProtocol, ClusterRule,
    DestinationPort, DestinationRange, NamespacedPods, PodPeer, ProtocolMatch,
};

pub fn name() -> impl Strategy<Value = String> {
    select(&["a", "b", "c"][..]).prop_map(String::from)
}

pub fn policy() -> impl Strategy<Value = ClusterNetworkPolicy> {
    let tier = prop_oneof![
        12 => select(&["Admin", "Baseline"][..]),
        1 => Just("Other"),
    ];
    let rules = || of(vec(rule(), 0..4));
    (name(), tier, 0..3i64, pods(), rules(), rules()).prop_map(
        |(name, tier, priority, subject, ingress, egress)| ClusterNetworkPolicy {
            name,
            spec: ClusterPolicySpec {
                tier: tier.into(),
                priority,
                subject,
                ingress,
                egress,
            },
        },
    )
}

fn rule() -> impl Strategy<Value = ClusterRule> {
    let action = prop_oneof![
        20 => select(&["Accept", "Deny", "Pass"][..]),
        1 => Just("Allow"),
    ];
    let protocols = weighted(0.4, vec(protocol(), 0..3));
    (action, vec(peer(), 0..3), protocols).prop_map(|(action, peers, protocols)| ClusterRule {
        action: action.into(),
        // Only one of the two fields counts for a direction.
        from: Some(peers.clone()),
        to: Some(peers),
        protocols,
    })
}

fn pods() -> impl Strategy<Value = PodPeer> {
    let namespaces = selector().prop_map(|selector| PodPeer {
        namespaces: Some(selector),
        pods: None,
    });
    let pods = (selector(), selector()).prop_map(|(namespace_selector, pod_selector)| PodPeer {
        namespaces: None,
        pods: Some(NamespacedPods {
            namespace_selector,
            pod_selector,
        }),
    });
    prop_oneof![10 => namespaces, 10 => pods, 1 => Just(PodPeer::default())]
}

fn peer() -> impl Strategy<Value = ClusterPeer> {
    let pods = pods().prop_map(|pods| ClusterPeer {
        pods,
        ..ClusterPeer::default()
    });
    let networks = vec(cidr(), 1..3).prop_map(|networks| ClusterPeer {
        networks: Some(networks),
        ..ClusterPeer::default()
    });
    let nodes = selector().prop_map(|selector| ClusterPeer {
        nodes: Some(selector),
        ..ClusterPeer::default()
    });
    prop_oneof![2 => pods, 1 => networks, 1 => nodes]
}

fn protocol() -> impl Strategy<Value = ClusterProtocol> {
    let number = || {
        prop_oneof![
            20 => select(&[79, 80, 81, 8080][..]),
            1 => select(&[0, 65536][..]),
        ]
    };
    let one = number().prop_map(|number| DestinationPort {
        number: Some(number),
        range: None,
    });
    let range = (number(), number()).prop_map(|(start, end)| DestinationPort {
        number: None,
        range: Some(DestinationRange { start, end }),
    });
    let port = prop_oneof![5 => one, 2 => range];
    let ports = weighted(0.8, port).prop_map(|destination_port| ProtocolMatch { destination_port });
    let numbered = (0..3, ports).prop_map(|(protocol, ports)| {
        let mut found = ClusterProtocol::default();
        let field = match protocol {
            0 => &mut found.tcp,
            1 => &mut found.udp,
            _ => &mut found.sctp,
        };
        *field = Some(ports);
        found
    });
    let named = select(&["http", "dns", "missing"][..]).prop_map(|name| ClusterProtocol {
        destination_named_port: Some(name.into()),
        ..ClusterProtocol::default()
    });
    prop_oneof![12 => numbered, 6 => named, 1 => Just(ClusterProtocol::default())]
}
