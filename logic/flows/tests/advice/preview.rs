//! A preview equals what happens when its proposal is applied.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use flows::{
    AnyPolicy, End, Flow, InvalidProposal, MissingNode, Preview, Proposal, Suggestion, Verdict,
};
use policy::{LabeledNode, Namespace, NetworkPolicy, Node};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use serde_json::json;

use crate::fixtures::{
    allows, cluster, flow, labels, listing, namespace, node, outside, pod, policy, tcp,
};
use crate::shared::properties::{PORTS, addresses, change};
use crate::shared::world::{Change, NodeObject, Objects, World};

/// The underlay and the overlay address of a node without pods, in each family.
const NODE: [[&str; 2]; 2] = [["192.0.2.1", "10.9.0.0"], ["2001:db8::1", "fd09::"]];

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]
    /// Between the connections, pods change their labels, are deleted, and get the addresses of
    /// others.
    #[test]
    fn previewed_changes_match_the_oracle(
        history in vec((change(), vec(any::<[Index; 3]>(), 0..6)), 20..60),
        proposed in vec(change(), 1..12),
    ) {
        let mut world = World::default();
        let mut recorded = Vec::new();
        for (change, connections) in history {
            world.change(change);
            for [client, server, port] in connections {
                let mut addresses = addresses();
                let client = *client.get(&addresses);
                addresses.retain(|address| address.is_ipv4() == client.is_ipv4());
                let ends = [client, *server.get(&addresses)].map(|address| end(&world.objects, address));
                // A node's connections to itself pass no policy.
                if !ends.iter().all(|end| end.is_node) {
                    recorded.push((ends, *port.get(&PORTS)));
                }
            }
        }
        let objects = objects_with_one_node(&mut world.objects);
        let pods: Vec<_> = world.objects.pods.values().map(|found| recorded_pod(&found.pod)).collect();
        let mut before = world.objects.clone();
        let proposal = apply(proposed, &mut world);
        let mut after = world.objects;

        let (mut flows, mut expected) = (Vec::new(), BTreeSet::new());
        for (ends, port) in recorded {
            let flow = flow(&with_underlay_address(&ends[0]), &with_underlay_address(&ends[1]), port);
            let [client, server] = ends.map(|mut end| {
                let uid = end.pod.as_ref().map(|pod| &pod.uid);
                end.pod = pods.iter().find(|pod| Some(&pod.uid) == uid).cloned().or(end.pod);
                end
            });
            let is_allowed = allows(&mut after, &client, &server, port);
            if is_allowed != allows(&mut before, &client, &server, port) {
                expected.insert((key(&flow), is_allowed));
            }
            flows.push(flow);
        }
        let preview = Preview::new(&proposal, &objects, &pods, &listing(flows));
        let refused = preview.refused.iter().map(|change| (key(&change.flow), false));
        let allowed = preview.allowed.iter().map(|change| (key(&change.flow), true));
        prop_assert_eq!(refused.chain(allowed).collect::<BTreeSet<_>>(), expected);
    }
}

fn key(flow: &Flow) -> String {
    let name = |end: &End| (end.address, end.pod.as_ref().map(|pod| pod.uid.clone()));
    format!(
        "{:?}",
        (
            name(&flow.client),
            name(&flow.server),
            flow.protocol,
            flow.port
        )
    )
}

fn recorded_pod(pod: &policy::Pod) -> Arc<flows::Pod> {
    Arc::new(flows::Pod {
        uid: pod.uid.clone(),
        namespace: Some(pod.namespace.clone()),
        name: pod.name.clone(),
        workload: None,
        labels: pod.labels.clone(),
        ports: pod.ports.clone(),
    })
}

fn node_addresses() -> impl Iterator<Item = [IpAddr; 2]> {
    NODE.into_iter()
        .map(|pair| pair.map(|text| text.parse().unwrap()))
}

/// With the address that its packets have.
fn end(objects: &Objects, address: IpAddr) -> End {
    if node_addresses().flatten().any(|own| own == address) {
        return node("n9", address);
    }
    let mut pods = objects.pods.values().map(|found| &found.pod);
    let pod = pods.find(|pod| pod.addresses.contains(&address));
    End {
        pod: pod.map(recorded_pod),
        ..outside(address)
    }
}

fn with_underlay_address(end: &End) -> End {
    let own = node_addresses().find(|[_, overlay]| *overlay == end.address);
    End {
        address: own.map_or(end.address, |[underlay, _]| underlay),
        ..end.clone()
    }
}

/// Replaces the random nodes by [`NODE`], and returns the objects as a daemon does.
fn objects_with_one_node(objects: &mut Objects) -> flows::Objects {
    let (addresses, overlay_addresses) = node_addresses()
        .map(|[underlay, overlay]| (underlay, overlay))
        .unzip();
    objects.nodes = vec![Node {
        addresses,
        overlay_addresses,
    }];
    let labels = objects
        .labeled_nodes
        .pop()
        .map(|node| node.labels)
        .unwrap_or_default();
    let node = LabeledNode {
        labels: labels
            .iter()
            .map(|(key, value)| format!("{key}={value}").into())
            .collect(),
        addresses: node_addresses().flatten().collect(),
    };
    objects.labeled_nodes = vec![NodeObject {
        labels,
        addresses: node.addresses.to_vec(),
    }];
    let existing = objects.namespaces.clone().into_iter();
    for Namespace { name, labels } in ["x", "y", "z"].map(namespace) {
        objects.namespaces.entry(name).or_insert(labels);
    }
    flows::Objects {
        namespaces: existing
            .map(|(name, labels)| Namespace { name, labels })
            .collect(),
        policies: objects.policies.values().cloned().collect(),
        cluster_policies: objects.cluster_policies.values().cloned().collect(),
        nodes: [Arc::new(node)].into(),
        ..flows::Objects::default()
    }
}

/// Applies the changes of policies, and returns them as a proposal.
fn apply(changes: Vec<Change>, world: &mut World) -> Proposal {
    let mut proposal = Proposal::default();
    for change in changes {
        let mut delete = |name: String| {
            proposal.applied.remove(&name);
            proposal.deleted.insert(name);
        };
        match change.clone() {
            Change::RemovePolicy(namespace, name) => delete(format!("{namespace}/{name}")),
            Change::RemoveClusterPolicy(name) => delete(format!("ClusterNetworkPolicy/{name}")),
            Change::SetPolicy(policy) => proposal.apply(AnyPolicy::Namespaced(policy)),
            Change::SetClusterPolicy(policy) => proposal.apply(AnyPolicy::Cluster(policy)),
            _ => continue,
        }
        world.change(change);
    }
    proposal
}

fn proposal_of(policy: NetworkPolicy) -> Proposal {
    let mut proposal = Proposal::default();
    proposal.apply(AnyPolicy::Namespaced(policy));
    proposal
}

#[test]
fn own_nodes_hairpins_and_guards_are_not_affected() {
    let web = pod("x", "web", labels("app=web"), [10, 0, 0, 1].into());
    let [own, other] =
        [("n1", 1), ("n2", 2)].map(|(name, host)| node(name, [192, 0, 2, host].into()));
    let mut guarded = flow(&outside([198, 51, 100, 1].into()), &web, tcp(80));
    (guarded.verdict, guarded.reason.guard) = (Verdict::Refused, Some("pod_sources".into()));
    let refused_once = Flow {
        verdict: Verdict::Refused,
        ..flow(&other, &web, tcp(80))
    };
    let mut flows = Vec::from([&own, &web, &other].map(|client| flow(client, &web, tcp(80))));
    flows.extend([guarded, refused_once]);
    let proposal = proposal_of(policy("x", "deny", json!({})));
    let preview = Preview::new(&proposal, &cluster(&["x"]), &[], &listing(flows));
    let [change] = &preview.refused[..] else {
        panic!("{preview:#?}")
    };
    assert_eq!((&change.flow.client, change.flow.count), (&other, 2));
    assert_eq!(change.flow.reason.ingress, ["x/deny".into()]);
    assert!(preview.basis.problems.is_empty() && preview.basis.gaps.is_empty());
}

#[test]
fn preview_reports_missing_records() {
    let mut listing = listing(Vec::new());
    listing.nodes.push(listing.nodes[0].clone());
    (listing.nodes[0].history, listing.nodes[1].evicted) = (false, 7);
    listing.missing.push(MissingNode {
        node: "n3".into(),
        cause: "no response".into(),
    });
    let basis = Preview::new(&Proposal::default(), &cluster(&[]), &[], &listing).basis;
    assert!(
        basis.problems[0].contains("flow_history") && basis.problems[1].contains("n3"),
        "{basis:?}"
    );
    assert!(basis.decisive_gaps[0].contains("7 flows"), "{basis:?}");
}

#[test]
fn ineffective_proposals_are_rejected() {
    let mut objects = cluster(&["x"]);
    objects.policies.push(policy(
        "x",
        "p",
        json!({"policyTypes": ["Ingress", "Egress"]}),
    ));
    let check = |namespace, spec| proposal_of(policy(namespace, "p", spec)).check(&objects);
    assert_eq!(check("x", json!({"egress": [{}]})), Ok(()));
    assert!(matches!(
        check("x", json!({})),
        Err(InvalidProposal::AmbiguousTypes(_))
    ));
    assert!(matches!(
        check("y", json!({})),
        Err(InvalidProposal::NoNamespace(_))
    ));
    assert!(matches!(
        check("x", json!({"policyTypes": ["egress"]})),
        Err(InvalidProposal::Impossible(_))
    ));
    let deletion = Proposal {
        deleted: ["x/q".to_owned()].into(),
        ..Proposal::default()
    };
    assert!(matches!(
        deletion.check(&objects),
        Err(InvalidProposal::NoPolicy(_))
    ));
}

/// 50,000 flows between 500 workloads in 50 namespaces. Each address has two owners, one after the
/// other.
#[test]
#[ignore = "slow"]
fn a_full_history_is_previewed() {
    let names: Vec<_> = (0..50).map(|number| format!("ns{number}")).collect();
    let mut objects = cluster(&Vec::from_iter(names.iter().map(String::as_str)));
    for workload in 0..500 {
        let app = |number: usize| json!({"matchLabels": {"app": format!("a{}", number % 500)}});
        let from = json!([{"namespaceSelector": {}, "podSelector": app(workload + 499)}]);
        let spec = json!({"podSelector": app(workload), "ingress": [{"from": from}]});
        objects
            .policies
            .push(policy(&names[workload % 50], &format!("p{workload}"), spec));
    }
    let end = |number: usize| {
        let (workload, [.., high, low]) = (number % 500, (number % 2501).to_be_bytes());
        pod(
            &names[workload % 50],
            &format!("d{number}"),
            labels(&format!("app=a{workload}")),
            [10, 0, high, low].into(),
        )
    };
    let flows = (0..50_000).map(|number| {
        flow(
            &end(number / 10),
            &end(number / 10 + 1),
            tcp(1 + number as u16 % 10),
        )
    });
    let listing = listing(flows.collect());
    let proposal = proposal_of(policy("ns7", "closed", json!({"policyTypes": ["Egress"]})));
    let preview = Preview::new(&proposal, &objects, &[], &listing);
    assert_eq!((preview.refused.len(), preview.allowed.len()), (1000, 0));
}

#[test]
fn ingress_rules_see_the_masquerading_node_and_egress_rules_the_client() {
    let [client, server] = [("client", 1), ("server", 2)].map(|(name, host)| {
        pod(
            "x",
            name,
            labels(&format!("app={name}")),
            [10, 0, 0, host].into(),
        )
    });
    let masqueraded_by = Some(node("n2", [192, 0, 2, 2].into()).into());
    let listing = listing(vec![Flow {
        masqueraded_by,
        ..flow(&client, &server, tcp(80))
    }]);
    for (spec, refused) in [
        (json!({"ingress": [{"from": [{"podSelector": {}}]}]}), 1),
        (
            json!({"ingress": [{"from": [{"ipBlock": {"cidr": "192.0.2.2/32"}}]}]}),
            0,
        ),
        (json!({"policyTypes": ["Egress"]}), 1),
    ] {
        let preview = Preview::new(
            &proposal_of(policy("x", "p", spec)),
            &cluster(&["x"]),
            &[],
            &listing,
        );
        assert_eq!(preview.refused.len(), refused, "{:?}", preview.applied);
    }
    let mut proposal = Proposal::default();
    for suggested in
        Suggestion::new("x", &cluster(&["x"]), &[], &listing, &Default::default()).policies
    {
        proposal.apply(AnyPolicy::Namespaced(suggested.policy));
    }
    assert_eq!(
        Preview::new(&proposal, &cluster(&["x"]), &[], &listing).refused,
        []
    );
}
