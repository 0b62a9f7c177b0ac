//! Which differences cause which events.

use bgp::SessionState;
use node_api::config::{BgpPeer, Config};
use node_api::status::{About, BgpSession, Peer, PeerPath, PeerState, Status, Warning};
use node_api::{Problem, Severity};

use super::FEATURES;
use crate::core::events::{EventDetails, EventKind};

fn diff(old: &Status, new: &Status) -> Vec<EventDetails> {
    crate::core::State::new(&Config::default(), FEATURES).events_between(old, new)
}

fn peer(state: PeerState, path: PeerPath) -> Peer {
    Peer {
        state,
        path,
        endpoint: Some("192.0.2.1".parse().unwrap()),
        pod_cidrs: vec!["10.32.2.0/24".parse().unwrap()],
        ..Peer::default()
    }
}

fn status(peers: impl IntoIterator<Item = (String, Peer)>) -> Status {
    Status {
        node: "n1".into(),
        ready: true,
        passes: 1,
        pod_cidrs: vec!["10.32.1.0/24".parse().unwrap()],
        underlay: Some("eth0".into()),
        endpoints: vec!["192.0.2.9".parse().unwrap()],
        mtu: Some(1450),
        peers: peers.into_iter().collect(),
        ..Status::default()
    }
}

fn with_peer(state: PeerState, path: PeerPath) -> Status {
    status([("n2".to_owned(), peer(state, path))])
}

fn established() -> Status {
    with_peer(PeerState::Established, PeerPath::Vxlan)
}

/// Kind, severity, and `OBJECT: TEXT` of each event.
fn events(old: &Status, new: &Status) -> Vec<(EventKind, Severity, String)> {
    diff(old, new)
        .into_iter()
        .map(|event| {
            (
                event.kind,
                event.severity,
                format!("{}: {}", event.object, event.text),
            )
        })
        .collect()
}

#[test]
fn unchanged_status_causes_no_event() {
    let old = established();
    let mut new = old.clone();
    new.passes += 1;
    new.peers.get_mut("n2").unwrap().rtt_us = Some(7);
    assert_eq!(diff(&old, &new), []);
    let probing = with_peer(PeerState::Probing, PeerPath::Vxlan);
    assert_eq!(diff(&old, &probing), []);
}

#[test]
fn each_change_causes_an_event() {
    let old = established();
    let good = |kind, text: &str| (kind, Severity::Ok, text.to_owned());
    let note = |kind, text: &str| (kind, Severity::Warning, text.to_owned());
    let bad = |kind, text: &str| (kind, Severity::Error, text.to_owned());
    assert_eq!(
        events(&Status::default(), &old),
        [
            good(EventKind::PodCidrs, "n1: has the subnets 10.32.1.0/24"),
            good(
                EventKind::Underlay,
                "n1: has the underlay addresses 192.0.2.9 on eth0"
            ),
            good(
                EventKind::PeerAppeared,
                "n2: added: underlay address 192.0.2.1, path vxlan"
            ),
            good(EventKind::PeerState, "n2: established"),
            good(EventKind::Health, "n1: ready"),
        ]
    );
    assert_eq!(
        events(&old, &with_peer(PeerState::Unreachable, PeerPath::Direct)),
        [
            bad(EventKind::PeerState, "n2: unreachable"),
            note(EventKind::PeerPath, "n2: path changed from vxlan to direct"),
        ]
    );
    let unreachable = with_peer(PeerState::Unreachable, PeerPath::Vxlan);
    let remedy = &diff(&old, &unreachable)[0].remedy;
    assert!(remedy.as_ref().unwrap().contains("trace node 10.32.2.0"));
    assert_eq!(
        events(&old, &status([])),
        [note(EventKind::PeerGone, "n2: removed")]
    );
    let mut new = old.clone();
    new.pod_cidrs = vec!["10.32.9.0/24".parse().unwrap()];
    new.mtu = Some(1400);
    assert_eq!(
        events(&old, &new),
        [
            note(
                EventKind::PodCidrs,
                "n1: subnets changed from 10.32.1.0/24 to 10.32.9.0/24"
            ),
            note(
                EventKind::Underlay,
                "n1: overlay MTU changed from 1450 to 1400"
            ),
        ]
    );
}

#[test]
fn problems_are_reported_when_they_occur_and_when_they_are_resolved() {
    let old = established();
    let mut new = old.clone();
    new.ready = false;
    new.node_problems = vec![Problem::new("/run/heddle", "the disk is full")];
    // Problems of peers are in `problems` only.
    new.problems = vec![
        "/run/heddle: the disk is full".into(),
        "n2: overlapping CIDR".into(),
    ];
    let texts = |old, new| -> Vec<String> {
        let events = events(old, new).into_iter();
        events.map(|(_, _, text)| text).collect()
    };
    assert_eq!(
        texts(&old, &new),
        ["/run/heddle: the disk is full", "n1: not ready"]
    );
    assert_eq!(
        texts(&new, &old),
        ["/run/heddle: resolved: the disk is full", "n1: ready"]
    );
}

#[test]
fn writes_without_another_change_are_repairs() {
    let old = established();
    let with_writes = |mut status: Status| {
        status.changes.insert("route".into(), 2);
        status
    };
    let new = with_writes(with_peer(PeerState::Established, PeerPath::Direct));
    let planned = events(&old, &new);
    let written = "route: updated 2 routes".into();
    assert_eq!(planned[1], (EventKind::Kernel, Severity::Ok, written));
    // The daemon has removed routes that it kept while WireGuard was stopping.
    let tidied = Status {
        own_changes: 1,
        ..with_writes(old.clone())
    };
    assert_eq!(events(&old, &tidied), planned[1..]);
    assert_eq!(
        events(&old, &with_writes(old.clone())),
        [(
            EventKind::Kernel,
            Severity::Warning,
            "route: repaired 2 routes after a change by another program".into()
        )]
    );
}

#[test]
fn the_same_change_of_many_peers_is_one_event() {
    let peers =
        |state| status((0..200).map(move |n| (format!("n{n:03}"), peer(state, PeerPath::Vxlan))));
    let events = events(
        &peers(PeerState::Established),
        &peers(PeerState::Unreachable),
    );
    let text = "200 peers: unreachable: n000, n001, n002 and 197 more";
    assert_eq!(
        events,
        [(EventKind::PeerState, Severity::Error, text.into())]
    );
}

#[test]
fn invalid_policies_cause_an_event_when_they_appear_and_when_they_are_corrected() {
    let old = established();
    let mut new = old.clone();
    new.warnings.push(Warning::new(
        About::new("policy"),
        Severity::Warning,
        "NetworkPolicy default/p: invalid",
        "correct the policy",
    ));
    let event = |severity, text: &str| (EventKind::Problem, severity, format!("policies: {text}"));
    let text = "NetworkPolicy default/p: invalid";
    assert_eq!(events(&old, &new), [event(Severity::Warning, text)]);
    let resolved = format!("resolved: {text}");
    assert_eq!(events(&new, &old), [event(Severity::Ok, &resolved)]);
}

#[test]
fn bgp_sessions_cause_events_when_they_start_and_end() {
    let with_session = |state, error: Option<&str>| {
        let peer = BgpPeer::new([192, 0, 2, 1].into(), 64500);
        let session = BgpSession {
            state,
            prefixes: vec!["10.32.1.0/24".parse().unwrap()],
            last_error: error.map(str::to_owned),
            ..BgpSession::new(&peer)
        };
        Status {
            bgp: vec![session],
            ..established()
        }
    };
    let connecting = with_session(SessionState::Connect, None);
    let established = with_session(SessionState::Established, None);
    let lost = with_session(SessionState::Idle, Some("hold timer expired"));
    let event = |severity, text: &str| vec![(EventKind::BgpSession, severity, text.to_owned())];
    assert_eq!(
        diff(
            &Status {
                bgp: Vec::new(),
                ..connecting.clone()
            },
            &connecting
        ),
        []
    );
    assert_eq!(
        events(&connecting, &established),
        event(
            Severity::Ok,
            "192.0.2.1: BGP session established: announced 10.32.1.0/24"
        )
    );
    assert_eq!(
        events(&established, &lost),
        event(
            Severity::Error,
            "192.0.2.1: BGP session lost: hold timer expired"
        )
    );
    let refused = with_session(SessionState::Connect, Some("connection refused"));
    assert_eq!(
        events(&lost, &refused),
        event(
            Severity::Error,
            "192.0.2.1: no BGP session: connection refused"
        )
    );
    assert_eq!(diff(&refused, &refused), []);
}
