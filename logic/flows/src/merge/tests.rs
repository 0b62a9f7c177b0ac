//! Random connections, recorded as the nodes do, and merged.

use std::collections::BTreeMap;
use std::net::IpAddr;

use jiff::{SignedDuration, Timestamp};
use proptest::collection::vec;
use proptest::prelude::*;

use super::merge;
use crate::{Coverage, End, Flow, NodeReport, Pod, Reason, Service, Tenancy, Verdict};

const NODES: u8 = 3;
/// After this number of seconds, new pods have the same addresses.
const GENERATION: i64 = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fate {
    Allowed,
    RefusedByClient,
    RefusedByServer,
}

/// A pod is its node and its number there.
#[derive(Clone, Copy, Debug)]
struct Connection {
    client: (u8, u8),
    server: (u8, u8),
    port: u16,
    second: i64,
    fate: Fate,
    is_masqueraded: bool,
}

#[derive(Clone, Copy, Debug)]
struct Recorder {
    has_history: bool,
    knows_remote_pods: bool,
    /// In milliseconds.
    clock: i64,
}

const FULL: Recorder = Recorder {
    has_history: true,
    knows_remote_pods: false,
    clock: 0,
};

const ATTEMPT: Connection = Connection {
    client: (0, 2),
    server: (1, 2),
    port: 80,
    second: 10,
    fate: Fate::RefusedByServer,
    is_masqueraded: false,
};

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn each_connection_counts_once_with_the_names_of_its_time(
        connections in vec(connection(), 0..80),
        recorders in vec(recorder(true), usize::from(NODES)),
    ) {
        let mut reports = record(&connections, &recorders);
        let listing = merge(reports.clone());
        let mut expected = BTreeMap::new();
        for connection in &connections {
            let [client, server] = [connection.client, connection.server].map(|pod| name(pod, connection.second));
            *expected.entry((client, server, connection.port, connection.fate == Fate::Allowed)).or_default() += 1;
        }
        // Without names at both nodes, the verdicts of clients with one source address cannot be
        // told apart.
        let is_exact = recorders.iter().all(|recorder| recorder.knows_remote_pods)
            && connections.iter().all(|connection| !connection.is_masqueraded);
        let found = counts(&listing.flows);
        if is_exact {
            prop_assert_eq!(&found, &expected);
        }
        let total = |counts: &Counts, is_allowed| counts.iter().filter(|(key, _)| key.3 == is_allowed).map(|(_, count)| count).sum::<u64>();
        for is_allowed in [false, true] {
            prop_assert_eq!(total(&found, is_allowed), total(&expected, is_allowed));
        }
        prop_assert!(listing.flows.is_sorted_by_key(|flow| flow.last));
        prop_assert!(listing.flows.iter().all(|flow| flow.first <= flow.last));
        reports.reverse();
        prop_assert_eq!(merge(reports), listing);
    }

    #[test]
    fn without_history_no_refusal_is_lost_or_attributed_to_another_pod(
        connections in vec(connection(), 0..40),
        recorders in vec(recorder(false), usize::from(NODES)),
    ) {
        let flows = merge(record(&connections, &recorders)).flows;
        let refused = || connections.iter().filter(|connection| connection.fate != Fate::Allowed);
        prop_assert_eq!(flows.iter().map(|flow| flow.count).sum::<u64>(), refused().count() as u64);
        for ((client, server, port, _), count) in counts(&flows) {
            let fits = |found: &str, pod, second| found == "?" || found == name(pod, second);
            let real = refused().filter(|it| fits(&client, it.client, it.second) && fits(&server, it.server, it.second) && it.port == port);
            prop_assert!(count <= real.count() as u64, "{} to {}", client, server);
        }
    }
}

#[test]
fn refusal_at_the_server_has_the_client_the_service_and_both_policies() {
    for is_masqueraded in [false, true] {
        let mut reports = record(
            &[Connection {
                is_masqueraded,
                ..ATTEMPT
            }],
            &[FULL; 2],
        );
        // Two retransmissions.
        reports[1].flows[0].count = 3;
        reports[1].flows[0].last = time(13);
        let flows = merge(reports).flows;
        assert_eq!(summary(&flows), ["0-2-0 1-2-0 80 refused 3"]);
        let Flow {
            reason,
            service,
            masqueraded_by,
            ..
        } = &flows[0];
        assert_eq!((&*reason.egress[0], &*reason.ingress[0]), ("out", "in"));
        assert_eq!((flows[0].first, flows[0].last), (time(10), time(13)));
        assert_eq!(service.is_some(), is_masqueraded);
        assert_eq!(masqueraded_by.is_some(), is_masqueraded);
    }
}

/// By the clocks, the allowed arrival is nearer to the refused departure than to its own.
#[test]
fn clients_behind_one_address_count_once_although_the_clocks_differ() {
    let refused = Connection {
        is_masqueraded: true,
        ..ATTEMPT
    };
    let allowed = Connection {
        client: (0, 3),
        second: refused.second + 2,
        fate: Fate::Allowed,
        ..refused
    };
    let recorders = [600, -600].map(|clock| Recorder { clock, ..FULL });
    assert_eq!(
        summary(&merge(record(&[allowed, refused], &recorders)).flows),
        ["0-2-0 1-2-0 80 refused 1", "0-3-0 1-2-0 80 allowed 1"]
    );
}

#[test]
fn refusals_above_the_rate_limit_do_not_count_as_allowed() {
    let mut reports = record(&[ATTEMPT; 100], &[FULL; 2]);
    reports[1].flows[0].count = 10;
    reports[1].coverage.suppressed = 90;
    assert_eq!(
        summary(&merge(reports).flows),
        ["0-2-0 1-2-0 80 refused 100"]
    );
}

#[test]
fn reused_address_is_not_attributed_to_its_previous_pod() {
    let later = Connection {
        second: GENERATION + 10,
        ..ATTEMPT
    };
    let allowed = Connection {
        fate: Fate::Allowed,
        ..ATTEMPT
    };
    let merged =
        |connections: &[_], recorder| summary(&merge(record(connections, &[recorder; 2])).flows);
    assert_eq!(
        merged(&[allowed, later], FULL),
        ["0-2-0 1-2-0 80 allowed 1", "0-2-1 1-2-1 80 refused 1"]
    );
    let without_history = Recorder {
        has_history: false,
        ..FULL
    };
    assert_eq!(
        merged(&[later], without_history),
        ["0-2-1 1-2-1 80 refused 1"]
    );
    // The clocks may hide which one it was.
    let doubtful = Connection {
        second: GENERATION + 1,
        ..ATTEMPT
    };
    assert_eq!(
        merged(&[doubtful], without_history),
        ["? 1-2-1 80 refused 1"]
    );
}

#[test]
fn attempts_that_the_server_has_not_reported_yet_are_not_allowed() {
    let mut reports = record(&[ATTEMPT; 3], &[FULL; 2]);
    reports[1].flows[0].count = 2;
    assert_eq!(
        summary(&merge(reports.clone()).flows),
        ["0-2-0 1-2-0 80 refused 3"]
    );
    reports[1].flows.clear();
    reports[1].coverage.until = time(10);
    assert_eq!(merge(reports).flows, []);
}

/// The server's node leaves out its allowed row, which is outside of the requested period.
#[test]
fn refusals_do_not_extend_the_period_of_allowed_connections() {
    for second in [5, 50] {
        let allowed = Connection {
            fate: Fate::Allowed,
            second,
            ..ATTEMPT
        };
        let mut reports = record(&[allowed, ATTEMPT], &[FULL; 2]);
        reports[1]
            .flows
            .retain(|flow| flow.verdict == Verdict::Refused);
        let flows = merge(reports).flows;
        let allowed = flows
            .iter()
            .find(|flow| flow.verdict == Verdict::Allowed)
            .unwrap();
        assert_eq!((allowed.first, allowed.last), (time(second), time(second)));
    }
}

#[test]
fn shifting_a_report_compensates_for_clock_skew() {
    let mut reports = record(
        &[ATTEMPT],
        &[
            FULL,
            Recorder {
                clock: 60_000,
                ..FULL
            },
        ],
    );
    reports[1].shift(SignedDuration::from_secs(-60));
    assert_eq!(merge(reports), merge(record(&[ATTEMPT], &[FULL; 2])));
}

fn connection() -> impl Strategy<Value = Connection> {
    let pod = || (0..NODES, 2..4u8);
    let second =
        (0..2i64, 10..30i64).prop_map(|(generation, second)| generation * GENERATION + second);
    let fate =
        prop::sample::select(&[Fate::Allowed, Fate::RefusedByClient, Fate::RefusedByServer][..]);
    (
        pod(),
        pod(),
        80..82u16,
        second,
        fate,
        prop::bool::weighted(0.02),
    )
        .prop_map(
            |(client, server, port, second, fate, is_masqueraded)| Connection {
                client,
                server,
                port,
                second,
                fate,
                is_masqueraded,
            },
        )
}

#[test]
fn containers_that_the_other_host_knows_only_by_name_count_once() {
    let connection = Connection {
        fate: Fate::Allowed,
        ..ATTEMPT
    };
    let mut reports = record(&[connection], &[FULL; 2]);
    let by_name = |place| {
        let pod = pod(place, connection.second);
        Some(
            Pod {
                uid: (*pod.name).into(),
                ..pod
            }
            .into(),
        )
    };
    reports[0].flows[0].server.pod = by_name(connection.server);
    reports[1].flows[0].client.pod = by_name(connection.client);
    let flows = merge(reports).flows;
    assert_eq!(Vec::from_iter(flows.iter().map(|flow| flow.count)), [1]);
}

fn recorder(has_history: bool) -> impl Strategy<Value = Recorder> {
    (prop::bool::weighted(0.7), -900..900i64).prop_map(move |(knows_remote_pods, clock)| Recorder {
        has_history,
        knows_remote_pods,
        clock,
    })
}

/// By client, server, port, and whether the connections were allowed.
type Counts = BTreeMap<(String, String, u16, bool), u64>;

fn counts(flows: &[Flow]) -> Counts {
    let mut counts = Counts::new();
    for flow in flows {
        let [client, server] = [&flow.client, &flow.server]
            .map(|end| end.pod.as_ref().map_or("?", |pod| &pod.name).to_owned());
        let key = (
            client,
            server,
            flow.port.unwrap(),
            flow.verdict == Verdict::Allowed,
        );
        *counts.entry(key).or_default() += flow.count;
    }
    counts
}

fn summary(flows: &[Flow]) -> Vec<String> {
    assert_eq!(counts(flows).len(), flows.len());
    let rows = counts(flows)
        .into_iter()
        .map(|((client, server, port, is_allowed), count)| {
            let verdict = if is_allowed { "allowed" } else { "refused" };
            format!("{client} {server} {port} {verdict} {count}")
        });
    rows.collect()
}

fn record(connections: &[Connection], recorders: &[Recorder]) -> Vec<NodeReport> {
    let reports = (0..).zip(recorders).map(|(node, recorder)| {
        let mut report = empty_report(node, recorder);
        for flow in connections
            .iter()
            .filter_map(|connection| sight(connection, node, recorder))
        {
            let key = |flow: &Flow| {
                (
                    flow.client.clone(),
                    flow.server.clone(),
                    flow.port,
                    flow.verdict,
                )
            };
            match report.flows.iter_mut().find(|row| key(row) == key(&flow)) {
                Some(row) => super::add(row, flow),
                None => report.flows.push(flow),
            }
        }
        report.shift(SignedDuration::from_millis(recorder.clock));
        report
    });
    reports.collect()
}

/// What a node records of a connection.
fn sight(connection: &Connection, node: u8, recorder: &Recorder) -> Option<Flow> {
    let Connection {
        client,
        server,
        second,
        fate,
        ..
    } = *connection;
    let (has_client, has_server) = (client.0 == node, server.0 == node);
    let is_refused = fate == Fate::RefusedByClient || fate == Fate::RefusedByServer && has_server;
    let is_seen = has_client || has_server && fate != Fate::RefusedByClient;
    let end = |of: (u8, u8)| End {
        address: address(of),
        is_node: of.1 == 0,
        node: Some(format!("n{}", of.0).into()),
        pod: (of.1 != 0 && (of.0 == node || recorder.knows_remote_pods))
            .then(|| pod(of, second).into()),
    };
    let service = Service {
        address: address((99, 1)),
        port: 8080,
        name: None,
    };
    let policies = |applies: bool, name: &str| applies.then(|| name.into()).into_iter().collect();
    (is_seen && (is_refused || recorder.has_history)).then(|| Flow {
        client: end(if connection.is_masqueraded && !has_client {
            (client.0, 0)
        } else {
            client
        }),
        server: end(server),
        masqueraded_by: None,
        unanswered: false,
        dns: None,
        protocol: 6,
        port: Some(connection.port),
        service: (connection.is_masqueraded && has_client).then_some(service),
        verdict: if is_refused {
            Verdict::Refused
        } else {
            Verdict::Allowed
        },
        reason: Reason {
            egress: policies(has_client, "out"),
            ingress: policies(has_server, "in"),
            guard: None,
        },
        count: 1,
        first: time(second),
        last: time(second),
    })
}

fn empty_report(node: u8, recorder: &Recorder) -> NodeReport {
    let tenancies =
        [(2, 0), (3, 0), (2, GENERATION), (3, GENERATION)].map(|(number, from)| Tenancy {
            address: address((node, number)),
            pod: pod((node, number), from).into(),
            from: time(from),
            until: (from == 0).then(|| time(GENERATION)),
        });
    NodeReport {
        open: Vec::new(),
        coverage: Coverage {
            node: format!("n{node}").into(),
            history: recorder.has_history,
            since: time(0),
            until: time(2 * GENERATION),
            gaps: Vec::new(),
            suppressed: 0,
            lost: 0,
            open: true,
            ..Coverage::default()
        },
        flows: Vec::new(),
        tenancies: tenancies.into(),
    }
}

fn pod(pod: (u8, u8), second: i64) -> Pod {
    Pod {
        uid: format!("id-{}", name(pod, second)).into(),
        namespace: None,
        name: name(pod, second).into(),
        workload: None,
        labels: Default::default(),
        ports: Default::default(),
    }
}

fn name((node, number): (u8, u8), second: i64) -> String {
    format!("{node}-{number}-{}", second / GENERATION)
}

fn address((node, number): (u8, u8)) -> IpAddr {
    [10, 32, node, number].into()
}

fn time(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}
