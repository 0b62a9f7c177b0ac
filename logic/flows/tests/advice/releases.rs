//! Suggestions hold for the next release, and for other clients and servers than the observed ones.

use std::sync::Arc;

use flows::{ClusterFacts, End, Entrance, Flow, Suggestion, Workload};
use policy::{LabeledNode, PortValue};
use serde_json::json;

use crate::fixtures::{allows, cluster, flow, labels, listing, node, outside, tcp};
use crate::suggestion::{NAMESPACES, objects, pod_at};

/// Whether the suggested policies allow a connection.
fn suggest(flows: Vec<Flow>, facts: &ClusterFacts) -> impl FnMut(&End, &End, u16) -> bool + use<> {
    let mut cluster = cluster(&NAMESPACES);
    cluster.nodes = [1, 2, 3]
        .map(|host| {
            Arc::new(LabeledNode {
                labels: Box::default(),
                addresses: [[192, 0, 2, host].into()].into(),
            })
        })
        .into();
    let suggestion = Suggestion::new("x", &cluster, &[], &listing(flows), facts);
    let mut applied = objects(&suggestion, suggestion.policies.len());
    move |client, server, port| allows(&mut applied, client, server, tcp(port))
}

#[test]
fn workloads_have_their_own_selectors() {
    let release = |name, batch, host| {
        pod_at(
            "x",
            name,
            &format!("app=billing,batch={batch},unit={name}"),
            host,
        )
    };
    let selectors = ["web", "worker"].map(|name| {
        let selector = serde_json::from_value(
            json!({"matchExpressions": [{"key": "unit", "operator": "In", "values": [name]}]}),
        );
        (
            "x".into(),
            Workload {
                kind: "Deployment".into(),
                name: name.into(),
            },
            selector.unwrap(),
        )
    });
    let mut allows = suggest(
        vec![flow(
            &release("worker", 1, 1),
            &release("web", 2, 2),
            tcp(80),
        )],
        &ClusterFacts {
            selectors: selectors.into(),
            ..ClusterFacts::default()
        },
    );
    assert!(allows(&release("worker", 3, 3), &release("web", 4, 4), 80));
    assert!(!allows(&release("other", 1, 3), &release("web", 2, 4), 80));
}

#[test]
fn job_selectors_match_later_runs_but_not_other_pods() {
    let db = pod_at("x", "db", "app=shop,tier=db", 1);
    for (kind, first, next, stranger) in [
        ("Job", "job-name=setup", "job-name=setup", "job-name=other"),
        (
            "Job",
            "job-name=a1,app=shop,commit=1,version=1",
            "job-name=a2,app=shop,commit=2,version=2",
            "app=shop",
        ),
        ("CronJob", "job-name=a-29000000", "job-name=a-29000060", ""),
    ] {
        let mut job = pod_at("x", "job", first, 2);
        Arc::make_mut(job.pod.as_mut().unwrap())
            .workload
            .as_mut()
            .unwrap()
            .kind = kind.into();
        let mut allows = suggest(vec![flow(&job, &db, tcp(5432))], &ClusterFacts::default());
        assert_eq!(
            [next, stranger].map(|labels| allows(&pod_at("x", "new", labels, 3), &db, 5432)),
            [true, false],
            "{first}"
        );
    }
}

#[test]
fn suggestions_allow_unobserved_clients_api_servers_and_nodes() {
    let (web, stranger) = (
        pod_at("x", "web", "app=web", 1),
        pod_at("y", "other", "", 2),
    );
    let [n1, n2, n3] = [1, 2, 3].map(|host| node(&format!("n{host}"), [192, 0, 2, host].into()));
    let [seen, unseen, api, other_api] =
        [1, 2, 3, 4].map(|host| outside([198, 51, 100, host].into()));
    let entrances = [(80, false), (81, true)].map(|(port, is_behind_ingress)| Entrance {
        namespace: "x".into(),
        labels: labels("app=web"),
        port: PortValue::Number(port),
        is_behind_ingress,
    });
    let facts = ClusterFacts {
        entrances: entrances.into(),
        api_servers: [&api, &other_api]
            .map(|end| (end.address, 6443).into())
            .into(),
        ..ClusterFacts::default()
    };
    let observed = [
        (&n2, &web, 80),
        (&n1, &web, 81),
        (&seen, &web, 82),
        (&web, &api, 6443),
        (&web, &n2, 10250),
    ];
    let mut allows = suggest(
        observed
            .map(|(client, server, port)| flow(client, server, tcp(port)))
            .into(),
        &facts,
    );
    for (client, server, port, expected) in [
        (&unseen, &web, 80, true),
        (&stranger, &web, 80, false),
        (&n3, &web, 81, true),
        (&unseen, &web, 81, false),
        (&unseen, &web, 82, false),
        (&web, &other_api, 6443, true),
        (&web, &n3, 6443, false),
        (&web, &n3, 10250, true),
    ] {
        assert_eq!(
            allows(client, server, port),
            expected,
            "{client} {server} {port}"
        );
    }
}
