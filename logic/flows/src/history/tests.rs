use std::net::Ipv4Addr;

use jiff::Timestamp;
use policy::Labels;

use super::*;
use crate::flow::Service;
use crate::flow::Verdict::{Allowed, Refused};

fn host(number: u32) -> End {
    End {
        address: Ipv4Addr::from_bits(number).into(),
        is_node: false,
        node: None,
        pod: None,
    }
}

fn pod(number: u32, name: &str) -> End {
    let pod = Pod {
        uid: format!("uid-{name}").into(),
        namespace: Some("shop".into()),
        name: name.into(),
        workload: None,
        labels: Arc::default(),
        ports: Arc::default(),
    };
    End {
        pod: Some(pod.into()),
        ..host(number)
    }
}

fn flow(client: End, server: End, port: u16, verdict: Verdict, second: u32) -> Flow {
    let time = Timestamp::from_second(second.into()).unwrap();
    Flow {
        client,
        server,
        protocol: 6,
        port: Some(port),
        service: None,
        masqueraded_by: None,
        unanswered: false,
        dns: None,
        verdict,
        reason: Reason::default(),
        count: 1,
        first: time,
        last: time,
    }
}

fn count(history: &History, query: &str) -> usize {
    history.flows(&query.parse().unwrap()).len()
}

#[test]
fn connections_with_the_same_ends_port_and_verdict_are_one_flow() {
    let mut history = History::default();
    let mut refused = flow(pod(1, "a"), pod(2, "b"), 80, Refused, 20);
    refused.reason.ingress = vec!["shop/deny".into()];
    history.record(refused.clone());
    let mut relabelled = flow(pod(1, "a"), pod(2, "b"), 80, Refused, 10);
    Arc::make_mut(relabelled.client.pod.as_mut().unwrap()).labels =
        Labels::from([("app".into(), "a".into())]).into();
    history.record(relabelled.clone());
    history.record(relabelled.clone());
    let expected = Flow {
        count: 3,
        last: refused.last,
        reason: refused.reason,
        ..relabelled
    };
    assert_eq!(history.flows(&Filter::default()), [expected.into()]);
    assert_eq!(history.pods.len(), 2);

    history.record(flow(pod(1, "a"), pod(2, "b"), 80, Allowed, 30));
    history.record(flow(pod(1, "a"), pod(2, "b"), 81, Refused, 30));
    history.record(flow(pod(1, "successor"), pod(2, "b"), 80, Refused, 30));
    assert_eq!(history.count(), 4);
}

/// 2,000 old flows of each verdict from ten pods, and one from an outside host.
fn history_of_others() -> History {
    let mut history = History::default();
    for verdict in [Allowed, Refused] {
        for port in 0..2000 {
            let client = pod((port % 10).into(), "other");
            history.record(flow(client, host(99), port, verdict, 0));
        }
        history.record(flow(host(98), host(99), 1, verdict, 0));
    }
    history
}

#[test]
fn a_scanning_client_displaces_only_its_own_flows() {
    for (scanner, verdict) in [(pod(50, "scanner"), Allowed), (host(50), Refused)] {
        let mut history = history_of_others();
        for number in 1..=30_000 {
            history.record(flow(scanner.clone(), host(number), 22, verdict, number));
        }
        assert_eq!(count(&history, "until=1970-01-01T00:00:00Z"), 4002);
        assert_eq!(
            count(&history, "since=1970-01-01T08:20:00Z"),
            1,
            "the newest"
        );
        assert!(history.evicted() > 0 && history.size <= MAX_SIZE);
        assert_eq!(history.count() as u64 + history.evicted(), 34_002);
    }
}

#[test]
fn a_flood_from_many_addresses_displaces_no_flow_of_a_pod_and_no_refusal() {
    let mut history = history_of_others();
    for number in 100..30_000 {
        history.record(flow(host(number), pod(50, "web"), 80, Allowed, number));
    }
    assert!(history.evicted() > 0);
    assert_eq!(count(&history, "pod=other"), 4000);
    assert_eq!(count(&history, "refused=true"), 2001);
}

#[test]
fn pods_count_towards_the_size_and_are_dropped_with_their_last_flow() {
    let mut history = History::default();
    for number in 0..10_000 {
        let job = pod(1, &format!("job-{number}"));
        history.record(flow(job, host(2), 80, Allowed, number));
    }
    assert!(history.count() < 6000 && history.pods.len() == history.count());
    assert_eq!(
        (
            count(&history, "pod=job-0"),
            count(&history, "pod=job-9999")
        ),
        (0, 1)
    );
    while history.count() > 0 {
        history.evict();
    }
    assert_eq!((history.size, history.pods.len()), (0, 0));
}

#[test]
fn filters_select_ends_ports_and_periods() {
    let mut history = History::default();
    let mut served = flow(host(1), pod(2, "web"), 8080, Allowed, 60);
    served.last = Timestamp::from_second(120).unwrap();
    served.service = Some(Service {
        address: host(3).address,
        port: 80,
        name: None,
    });
    history.record(served);
    for (query, expected) in [
        ("", 1),
        ("refused=true", 0),
        ("namespace=shop&pod=web", 1),
        ("pod=shop%2Fweb", 1),
        ("pod=we", 0),
        ("namespace=sho", 0),
        ("port=80", 1),
        ("port=8080", 1),
        ("port=81", 0),
        ("since=1970-01-01T00%3A02%3A00Z", 1),
        ("since=1970-01-01T00%3A02%3A01Z", 0),
        ("until=1970-01-01T00%3A01%3A00Z", 1),
        ("until=1970-01-01T00%3A00%3A59Z", 0),
    ] {
        assert_eq!(count(&history, query), expected, "{query}");
        assert_eq!(query.parse::<Filter>().unwrap().to_query(), query);
    }
    for query in ["port=65536", "since=yesterday", "verdict=refused"] {
        assert!(query.parse::<Filter>().is_err(), "{query}");
    }
}
