//! Suggested policies allow what was observed, and nothing else but DNS.

use std::net::IpAddr;

use flows::{ClusterFacts, End, Flow, Suggestion, Verdict};
use policy::{Labels, Protocol};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use serde_json::json;

use crate::fixtures::{
    Port, allows, cluster, flow, labels, listing, namespace, node, outside, pod, tcp,
};
use crate::shared::world::Objects;

pub const NAMESPACES: [&str; 3] = ["x", "y", "kube-system"];
const PORTS: [Port; 6] = [
    None,
    Some((Protocol::Tcp, 80)),
    Some((Protocol::Tcp, 81)),
    Some((Protocol::Tcp, 82)),
    Some((Protocol::Udp, 80)),
    Some((Protocol::Sctp, 83)),
];

/// A workload or another host.
#[derive(Clone, Debug)]
enum Party {
    Workload {
        namespace: &'static str,
        name: String,
        labels: Labels,
        exists: bool,
    },
    Host(End),
}

impl Party {
    /// Pods of all workloads use the same few addresses. A `role` differs between the pods of a
    /// workload.
    fn end(&self, number: u8, role: Option<u8>) -> End {
        match self {
            Self::Host(end) => end.clone(),
            Self::Workload {
                namespace,
                name,
                labels: stable,
                ..
            } => {
                let volatile = format!(
                    "pod-template-hash={number},batch.kubernetes.io/job-name={name}-{number}"
                );
                let mut all = labels(&volatile);
                all.extend(stable.clone());
                all.extend(role.map(|role| ("role".into(), role.to_string())));
                pod(namespace, name, all, [10, 0, 0, number].into())
            }
        }
    }

    fn is_in_x(&self) -> bool {
        matches!(self, Self::Workload { namespace: "x", .. })
    }

    /// Equal for the parties that no policy can tell apart.
    fn identity(&self) -> String {
        match self {
            Self::Workload {
                namespace, labels, ..
            } => format!("{namespace} {labels:?}"),
            Self::Host(end) => end.address.to_string(),
        }
    }
}

fn parties() -> impl Strategy<Value = Vec<Party>> {
    let key = select(&["app", "tier", "team", "version"][..]).prop_map(String::from);
    let labels = btree_map(key, select(&["1", "no"][..]).prop_map(String::from), 0..4);
    vec((select(&["x", "x", "y"][..]), labels, any::<bool>()), 2..7).prop_map(|workloads| {
        let workloads = workloads.into_iter().enumerate();
        let workloads = workloads.map(|(number, (namespace, labels, exists))| Party::Workload {
            namespace,
            name: format!("w{number}"),
            labels,
            exists,
        });
        let hosts = [4, 5, 6].map(|host| outside([198, 51, 100, host].into()));
        let hosts = hosts.into_iter().chain([node("n2", [192, 0, 2, 2].into())]);
        workloads.chain(hosts.map(Party::Host)).collect()
    })
}

fn suggest(namespace: &str, existing: &[End], flows: Vec<Flow>) -> (Suggestion, Objects) {
    let pods: Vec<_> = existing.iter().filter_map(|end| end.pod.clone()).collect();
    let facts = ClusterFacts {
        dns_caches: vec![[169, 254, 20, 10].into()],
        ..ClusterFacts::default()
    };
    let suggestion = Suggestion::new(
        namespace,
        &cluster(&NAMESPACES),
        &pods,
        &listing(flows),
        &facts,
    );
    let objects = objects(&suggestion, suggestion.policies.len());
    assert_eq!(
        objects.policies.len(),
        suggestion.policies.len(),
        "equal names"
    );
    (suggestion, objects)
}

/// After the creation of the first policies.
pub fn objects(suggestion: &Suggestion, created: usize) -> Objects {
    let policies = suggestion.policies[..created]
        .iter()
        .map(|suggested| suggested.policy.clone());
    Objects {
        namespaces: NAMESPACES
            .map(namespace)
            .map(|found| (found.name, found.labels))
            .into(),
        policies: policies
            .map(|policy| ((policy.namespace.clone(), policy.name.clone()), policy))
            .collect(),
        ..Objects::default()
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, cases: 128, ..ProptestConfig::default() })]
    /// The verdicts are those for replacements of the observed pods, which have other addresses and
    /// volatile labels.
    #[test]
    fn exactly_the_observed_connections_are_allowed(
        parties in parties(),
        connections in vec((any::<[Index; 2]>(), select(&PORTS[..]), prop::bool::weighted(0.8)), 0..25),
    ) {
        let (mut flows, mut observed, mut recorded) = (Vec::new(), Vec::new(), Vec::new());
        for (ends, port, is_allowed) in connections {
            let [client, server] = ends.map(|end| end.get(&parties));
            let verdict = if is_allowed { Verdict::Allowed } else { Verdict::Refused };
            flows.push(Flow { verdict, ..flow(&client.end(1, None), &server.end(2, None), port) });
            observed.extend(is_allowed.then(|| (client.identity(), server.identity(), port)));
            recorded.extend([client.identity(), server.identity()]);
        }
        let exists = |party: &&Party| !matches!(party, Party::Workload { exists: false, .. });
        let existing: Vec<_> = parties.iter().filter(exists).map(|party| party.end(1, None)).collect();
        let (_, mut objects) = suggest("x", &existing, flows);
        let known = parties.iter().filter(|party| exists(party) || recorded.contains(&party.identity()));
        for client in known.clone() {
            for server in known.clone().filter(|server| server.is_in_x() || client.is_in_x()) {
                let (ends, from, to) = ((client.identity(), server.identity()), client.end(3, None), server.end(4, None));
                for port in PORTS {
                    let expected = [port, None].iter().any(|port| observed.contains(&(ends.0.clone(), ends.1.clone(), *port)));
                    prop_assert_eq!(allows(&mut objects, &from, &to, port), expected, "{:?} {:?}", ends, port);
                }
            }
        }
    }

    #[test]
    fn observed_connections_are_allowed_whatever_labels_the_replicas_have(
        parties in parties(),
        connections in vec((any::<[(Index, Option<bool>); 2]>(), select(&PORTS[..])), 0..25),
    ) {
        let flows = (0..).zip(&connections).map(|(number, ([client, server], port))| {
            let end = |(party, role): &(Index, Option<bool>), number| party.get(&parties).end(number, role.map(u8::from));
            flow(&end(client, 2 * number), &end(server, 2 * number + 1), *port)
        });
        let flows: Vec<_> = flows.collect();
        let (_, mut objects) = suggest("x", &[], flows.clone());
        for (flow, (_, port)) in flows.iter().zip(connections) {
            prop_assert!(allows(&mut objects, &flow.client, &flow.server, port), "{:?}", flow);
        }
    }
}

pub fn pod_at(namespace: &str, deployment: &str, text: &str, host: u8) -> End {
    pod(namespace, deployment, labels(text), [10, 0, 0, host].into())
}

#[test]
fn selectors_are_short_and_weak_ones_are_reported() {
    let web = pod_at(
        "x",
        "web",
        "app=web,version=2,team=a,pod-template-hash=5d9",
        1,
    );
    let canary = pod_at(
        "x",
        "Web.canary",
        "app=web,version=3,team=a,track=canary",
        2,
    );
    let bare = pod_at("x", "default-deny", "", 3);
    let twins = [("a", 4), ("b", 5)].map(|(name, host)| pod_at("y", name, "app=twin", host));
    let probe = flow(&node("n1", [192, 0, 2, 1].into()), &web, tcp(8081));
    let flows = [&canary, &bare, &twins[0]].map(|client| flow(client, &web, tcp(80)));
    let (suggestion, _) = suggest("x", &twins, flows.into_iter().chain([probe]).collect());
    let policies = suggestion
        .policies
        .iter()
        .map(|suggested| &suggested.policy);
    let names: Vec<_> = policies
        .clone()
        .map(|policy| policy.name.as_str())
        .collect();
    assert_eq!(
        names,
        [
            "observed-web-canary",
            "observed-default-deny-2",
            "observed-web",
            "observed-default-deny"
        ]
    );
    let absent = |key| json!([{"key": key, "operator": "DoesNotExist"}]);
    let expected = json!([
        {"matchLabels": {"app": "web", "track": "canary"}},
        {"matchExpressions": absent("app")},
        {"matchLabels": {"app": "web"}, "matchExpressions": absent("track")},
        {},
    ]);
    let selectors: Vec<_> = policies
        .map(|policy| policy.spec.pod_selector.clone())
        .collect();
    assert_eq!(
        selectors,
        serde_json::from_value::<Vec<_>>(expected).unwrap()
    );
    assert_eq!(
        suggestion.policies[2]
            .policy
            .spec
            .ingress
            .as_ref()
            .map(Vec::len),
        Some(1)
    );
    let notes = suggestion.notes.join("\n");
    assert!(
        notes.contains("Deployment x/default-deny: without a stable label"),
        "{notes}"
    );
    assert!(
        notes.contains("Deployment y/a, Deployment y/b: no stable label tells them apart"),
        "{notes}"
    );
}

/// Also while the policies are created, and for pods that have not used DNS.
#[test]
fn suggestions_allow_dns_over_udp_and_tcp() {
    let dns = pod_at("kube-system", "coredns", "k8s-app=kube-dns", 1);
    let [web, db, idle] = [("web", 2), ("db", 3), ("idle", 4)]
        .map(|(name, host)| pod_at("x", name, &format!("app={name}"), host));
    let [resolver, cache] =
        [[198, 51, 100, 53], [169, 254, 20, 10]].map(|address| outside(address.into()));
    let udp = Some((Protocol::Udp, 53));
    let flows = vec![
        flow(&web, &db, tcp(5432)),
        flow(&web, &resolver, udp),
        flow(&dns, &resolver, udp),
    ];
    for name in ["x", "kube-system"] {
        let (suggestion, _) = suggest(name, std::slice::from_ref(&idle), flows.clone());
        for created in 0..=suggestion.policies.len() {
            let mut objects = objects(&suggestion, created);
            assert!(allows(&mut objects, &web, &db, tcp(5432)));
            for (client, server) in [
                (&web, &dns),
                (&idle, &dns),
                (&db, &cache),
                (&web, &resolver),
                (&dns, &resolver),
            ] {
                for port in [udp, tcp(53)] {
                    assert!(
                        allows(&mut objects, client, server, port),
                        "{client:?} {server:?} {created}"
                    );
                }
            }
        }
    }
}

#[test]
fn many_public_clients_become_one_block_without_pods_and_private_networks() {
    let hosts: [fn(u8) -> IpAddr; 2] = [
        |host| [203, 0, 113, host].into(),
        |host| [0x2001, 0xdb8, 2, 0, 0, 0, 0, host.into()].into(),
    ];
    let addresses = [
        ["10.0.0.1", "10.0.0.2", "192.168.0.1"],
        ["2001:db8:1::1", "2001:db8:1::2", "fd00::1"],
    ];
    for (host, addresses) in hosts.into_iter().zip(addresses) {
        let [own, of_pod, private] = addresses.map(|text| text.parse().unwrap());
        let server = pod("x", "web", labels("app=web"), own);
        let flows = (0..100).map(|number| flow(&outside(host(2 * number)), &server, tcp(443)));
        let (suggestion, mut objects) = suggest("x", &[], flows.collect());
        assert!(
            suggestion
                .notes
                .iter()
                .any(|note| note.contains("all public addresses"))
        );
        assert!(allows(&mut objects, &outside(host(255)), &server, tcp(443)));
        for address in [of_pod, private] {
            assert!(
                !allows(&mut objects, &outside(address), &server, tcp(443)),
                "{address}"
            );
        }
    }
}
