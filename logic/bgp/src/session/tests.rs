use super::*;
use crate::fuzzing::{peer_settings, settings};

const V4: &str = "10.32.1.0/24";
const V6: &str = "fd32:0:0:1::/64";

fn routes(prefixes: &[&str]) -> Routes {
    let next_hop = |prefix: &IpNetwork| match prefix {
        IpNetwork::V4(_) => "192.0.2.1".parse().unwrap(),
        IpNetwork::V6(_) => "fd00::1".parse().unwrap(),
    };
    let prefixes = prefixes.iter().map(|prefix| prefix.parse().unwrap());
    prefixes.map(|prefix| (prefix, next_hop(&prefix))).collect()
}

/// Sends everything that the sessions have for each other.
fn exchange(a: &mut Session, b: &mut Session, now: Instant) {
    while !a.output().is_empty() || !b.output().is_empty() {
        pass(a, b, now);
        pass(b, a, now);
    }
}

fn pass(from: &mut Session, to: &mut Session, now: Instant) {
    let bytes = from.output().to_vec();
    from.record_sent(bytes.len());
    to.receive(&bytes, now);
}

fn connected(settings: Settings, peer: Settings, now: Instant) -> (Session, Session) {
    let mut session = Session::new(settings, false, now);
    let mut peer = Session::new(peer, false, now);
    session.set_routes(routes(&[V4, V6]));
    session.record_connection(now);
    peer.record_connection(now);
    exchange(&mut session, &mut peer, now);
    session.advance(now + FIRST_ROUTES_DELAY);
    peer.advance(now + FIRST_ROUTES_DELAY);
    exchange(&mut session, &mut peer, now);
    (session, peer)
}

/// The messages in the output, which is removed.
fn sent(session: &mut Session) -> Vec<(Kind, Vec<u8>)> {
    let output = session.output().to_vec();
    session.record_sent(output.len());
    let (mut rest, mut messages) = (&output[..], Vec::new());
    while let Some(message) = message::first(rest).unwrap() {
        messages.push((message.kind, message.content.to_vec()));
        rest = &rest[message.length..];
    }
    messages
}

#[test]
fn routes_are_announced_and_withdrawn() {
    let now = Instant::now();
    let (mut session, mut peer) = connected(settings(), peer_settings(), now);
    assert_eq!(session.state(), SessionState::Established);
    assert_eq!(session.announced(), &routes(&[V4, V6]));
    assert_eq!(peer.received(), 2);

    session.set_routes(routes(&[V4, V6]));
    assert!(session.output().is_empty(), "nothing has changed");
    session.set_routes(routes(&[V6]));
    assert_eq!(
        sent(&mut session),
        [(Kind::Update, vec![0, 4, 24, 10, 32, 1, 0, 0])]
    );
    session.set_routes(routes(&[]));
    let v6 = [
        0, 0, 0, 15, 0x80, 15, 12, 0, 2, 1, 64, 0xfd, 0x32, 0, 0, 0, 0, 0, 1,
    ];
    assert_eq!(sent(&mut session), [(Kind::Update, v6.to_vec())]);
    peer.set_routes(routes(&[V4]));
    exchange(&mut session, &mut peer, now);
    assert_eq!(session.received(), 1);
}

#[test]
fn attributes_depend_on_the_kind_of_session() {
    let now = Instant::now();
    let (mut session, _) = connected(settings(), peer_settings(), now);
    session.set_routes(routes(&["10.32.2.0/24"]));
    let external = [
        0, 0, 0, 20, 0x40, 1, 1, 0, 0x40, 2, 6, 2, 1, 0, 0, 0xfc, 0, 0x40, 3, 4, 192, 0, 2, 1, 24,
        10, 32, 2,
    ];
    assert_eq!(sent(&mut session)[2].1, external);

    let own = Settings {
        asn: 64500,
        med: Some(7),
        communities: vec!["64500:1".parse().unwrap(), "1:2:3".parse().unwrap()],
        ..settings()
    };
    let reflector = Settings {
        peer_asn: 64500,
        ..peer_settings()
    };
    let (mut session, _) = connected(own, reflector, now);
    session.set_routes(routes(&[V4, "10.32.2.0/24"]));
    let internal = [
        &[
            0, 0, 0, 50, 0x40, 1, 1, 0, 0x40, 2, 0, 0x40, 3, 4, 192, 0, 2, 1,
        ][..],
        &[0x80, 4, 4, 0, 0, 0, 7, 0x40, 5, 4, 0, 0, 0, 100],
        &[0xc0, 8, 4, 0xfb, 0xf4, 0, 1],
        &[
            0xc0, 32, 12, 0, 0, 0, 1, 0, 0, 0, 2, 0, 0, 0, 3, 24, 10, 32, 2,
        ],
    ];
    assert_eq!(sent(&mut session)[1].1, internal.concat());
}

#[test]
fn many_routes_fit_into_messages() {
    let now = Instant::now();
    let communities = (0..update::MAX_COMMUNITIES as u32).map(|n| Community::Large([n; 3]));
    let settings = Settings {
        communities: communities.collect(),
        ..settings()
    };
    let (mut session, mut peer) = connected(settings, peer_settings(), now);
    let v4 = (0..=255).map(|n| format!("10.32.{n}.1/32"));
    let v6 = (0..=255).map(|n| format!("fd32::{n}/128"));
    let all: Vec<String> = v4.chain(v6).collect();
    let all: Vec<&str> = all.iter().map(String::as_str).collect();
    session.set_routes(routes(&all));
    exchange(&mut session, &mut peer, now);
    assert_eq!(peer.received(), 2 + 512);
    session.set_routes(Routes::new());
    exchange(&mut session, &mut peer, now);
    assert_eq!(peer.state(), SessionState::Established);
}

#[test]
fn graceful_restart_is_signalled_after_a_restart_only() {
    let now = Instant::now();
    let flags = |session: &mut Session| {
        let (kind, content) = sent(session).remove(0);
        assert_eq!(kind, Kind::Open);
        let at = content
            .windows(2)
            .position(|pair| pair == [64, 10])
            .unwrap();
        let value = &content[at + 2..][..10];
        assert_eq!(value[1], 120, "restart time");
        (
            value[0] & 0x80 != 0,
            value[5] & 0x80 != 0,
            value[9] & 0x80 != 0,
        )
    };
    let mut first = Session::new(settings(), false, now);
    first.record_connection(now);
    assert_eq!(flags(&mut first), (false, true, true));
    let mut restarted = Session::new(settings(), true, now);
    restarted.record_connection(now);
    assert_eq!(flags(&mut restarted), (true, true, true));

    // The connection is lost later: this speaker has not restarted, and the kernel still forwards
    // packets.
    let (mut session, _) = connected(settings(), peer_settings(), now);
    session.record_disconnection(Failure::Closed, now);
    session.record_connection(now);
    assert_eq!(flags(&mut session), (false, true, true));
}

#[test]
fn passive_speaker_connects_only_while_the_peer_keeps_its_routes() {
    let now = Instant::now();
    let passive = || Settings {
        is_passive: true,
        ..settings()
    };
    let state_after = |mut session: Session, seconds| {
        session.advance(now + Duration::from_secs(seconds));
        session.state()
    };
    let new = |has_restarted| Session::new(passive(), has_restarted, now);
    assert_eq!(state_after(new(false), 0), SessionState::Active);
    assert_eq!(state_after(new(true), 119), SessionState::Connect);
    assert_eq!(state_after(new(true), 120), SessionState::Active);
    for (failure, expected) in [
        (Failure::Closed, SessionState::Connect),
        (
            Failure::Received(Notification::SHUTDOWN),
            SessionState::Active,
        ),
    ] {
        let (mut session, _) = connected(passive(), peer_settings(), now);
        session.record_disconnection(failure, now);
        assert_eq!(state_after(session, 1), expected);
    }
}

#[test]
fn session_settles_after_its_first_routes() {
    let now = Instant::now();
    let (mut session, _) = connected(settings(), peer_settings(), now);
    assert!(session.has_announced() && session.is_settling());
    session.advance(now + FIRST_ROUTES_DELAY + SETTLING_TIME);
    assert!(!session.is_settling());
    session.record_connection(now);
    assert!(!session.has_announced() && session.is_settling());
}

#[test]
fn ipv4_routes_have_ipv6_next_hops_only_if_both_speakers_offer_it() {
    let now = Instant::now();
    let next_hop: std::net::Ipv6Addr = "fe80::11".parse().unwrap();
    for (own, other) in [(true, true), (true, false), (false, true)] {
        let with = |has_extended_next_hop, settings| Settings {
            has_extended_next_hop,
            ..settings
        };
        let (mut session, mut peer) =
            connected(with(own, settings()), with(other, peer_settings()), now);
        session.set_routes([(V4.parse().unwrap(), next_hop.into())].into());
        assert_eq!(session.announced().len(), usize::from(own && other));
        let reach = [
            &[0, 1, 1, 32],
            &next_hop.octets().repeat(2)[..],
            &[0, 24, 10, 32, 1],
        ];
        assert_eq!(session.output().ends_with(&reach.concat()), own && other);
        exchange(&mut session, &mut peer, now);
        assert_eq!(peer.received(), 2 + u64::from(own && other));
    }
}

#[test]
fn open_message_gets_the_format_that_the_peer_requires() {
    let now = Instant::now();
    let extended = Settings {
        has_extended_parameters: true,
        ..peer_settings()
    };
    let (mut session, _) = connected(settings(), extended, now);
    assert_eq!(session.state(), SessionState::Established);
    let mut rejection = Vec::new();
    message::put_notification(&mut rejection, &Notification::MALFORMED_OPEN);
    for is_extended in [true, false, true] {
        session.record_connection(now);
        assert_eq!(sent(&mut session)[0].1[9..11] == [255, 255], is_extended);
        session.receive(&rejection, now);
    }
}

#[test]
fn silent_peer_loses_the_session() {
    let now = Instant::now();
    let peer = Settings {
        hold_time: 9,
        ..peer_settings()
    };
    let (mut session, _) = connected(settings(), peer, now);
    let seconds = |seconds| now + Duration::from_secs(seconds);
    session.advance(seconds(1));
    assert_eq!(session.next_timer(), Some(seconds(3)));
    session.advance(seconds(3));
    assert_eq!(sent(&mut session), [(Kind::Keepalive, vec![])]);
    session.advance(seconds(9));
    assert_eq!(session.state(), SessionState::Idle);
    assert_eq!(
        sent(&mut session).last(),
        Some(&(Kind::Notification, vec![4, 0]))
    );
    assert_eq!(
        session.failure().unwrap().to_string(),
        "session ended: hold timer expired"
    );
    session.advance(seconds(10));
    assert_eq!(session.state(), SessionState::Connect);
}

#[test]
fn wrong_settings_are_explained_on_both_sides() {
    let now = Instant::now();
    let wrong_asn = Settings {
        peer_asn: 1,
        ..peer_settings()
    };
    let (session, peer) = connected(settings(), wrong_asn, now);
    assert_eq!(
        session.failure().unwrap().to_string(),
        "the peer ended the session: wrong AS number"
    );
    assert_eq!(
        peer.failure().unwrap().to_string(),
        "session ended: wrong AS number"
    );

    let (mut session, _) = connected(settings(), peer_settings(), now);
    let mut shutdown = Vec::new();
    let notification = Notification {
        code: 6,
        subcode: 2,
        data: b"\x12maintenance\x1b[2J at".to_vec(),
    };
    message::put_notification(&mut shutdown, &notification);
    session.receive(&shutdown, now);
    assert_eq!(
        session.failure().unwrap().to_string(),
        "the peer ended the session: administrative shutdown: \"maintenance [2J at\""
    );
}

/// RFC 4271, section 6.2: a peer with an invalid OPEN message gets the reason, and the session is
/// tried again.
#[test]
fn invalid_open_messages_are_rejected() {
    let now = Instant::now();
    let respond = |content: &[u8]| {
        let mut session = Session::new(settings(), false, now);
        session.record_connection(now);
        let mut bytes = Vec::new();
        message::put(&mut bytes, Kind::Open, content);
        session.receive(&bytes, now);
        let (kind, notification) = sent(&mut session).pop().unwrap();
        (session.state(), kind, notification)
    };
    // AS 64500, hold time 90, identifier 192.0.2.2, no parameters.
    let valid = [4, 0xfb, 0xf4, 0, 90, 192, 0, 2, 2, 0];
    assert_eq!(
        respond(&valid),
        (SessionState::OpenConfirm, Kind::Keepalive, vec![])
    );
    let with = |index: usize, bytes: &[u8]| {
        let mut content = valid.to_vec();
        content.splice(
            index..(index + bytes.len()).min(valid.len()),
            bytes.iter().copied(),
        );
        content
    };
    // RFC 9072, with the capability for route refresh.
    let extended = with(9, &[255, 255, 0, 5, 2, 0, 2, 2, 0]);
    assert_eq!(respond(&extended).0, SessionState::OpenConfirm);
    for (content, notification) in [
        (with(9, &[255, 255, 0]), vec![2, 0]),
        (with(9, &[255, 255, 0, 3, 2, 1, 0]), vec![2, 0]),
        (with(0, &[3]), vec![2, 1, 0, 4]),
        (with(1, &[0, 0]), vec![2, 2]),
        (with(1, &[0xfb, 0xf5]), vec![2, 2]),
        (with(3, &[0, 2]), vec![2, 6]),
        (with(5, &[0, 0, 0, 0]), vec![2, 3]),
        // The parameters are longer than the message, or shorter.
        (with(9, &[1]), vec![2, 0]),
        (with(9, &[0, 2, 0]), vec![2, 0]),
        // A capability is longer than its parameter.
        (with(9, &[4, 2, 2, 65, 4]), vec![2, 0]),
        (with(9, &[4, 2, 2, 1, 0]), vec![2, 0]),
        // Authentication, which RFC 4271 has removed.
        (with(9, &[2, 1, 0]), vec![2, 4]),
    ] {
        let (state, _, reason) = respond(&content);
        assert_eq!(
            (state, reason),
            (SessionState::Idle, notification),
            "{content:?}"
        );
    }
}

/// RFC 7606: an invalid attribute does not end the session, but routes that cannot be identified
/// do.
#[test]
fn only_malformed_prefixes_end_the_session() {
    let now = Instant::now();
    let receive = |content: &[u8]| {
        let (mut session, _) = connected(settings(), peer_settings(), now);
        let mut bytes = Vec::new();
        message::put(&mut bytes, Kind::Update, content);
        session.receive(&bytes, now);
        let last = sent(&mut session).pop();
        (session.received(), last.map(|(_, content)| content))
    };
    // ORIGIN has the value 9; the next attribute is longer than the list.
    assert_eq!(
        receive(&[0, 0, 0, 8, 0x40, 1, 1, 9, 0x40, 2, 200, 0, 8, 10]),
        (1, None)
    );
    for (content, notification) in [
        (&[0, 9, 0, 0][..], [3, 1]),
        (&[0, 0, 0, 9], [3, 1]),
        (&[0, 0, 0, 0, 33, 1, 2, 3, 4, 5], [3, 10]),
        (&[0, 2, 24, 10, 0, 0], [3, 10]),
        (&[0, 0, 0, 9, 0x80, 14, 6, 0, 2, 1, 0, 0, 129], [3, 9]),
    ] {
        assert_eq!(
            receive(content).1.as_deref(),
            Some(&notification[..]),
            "{content:?}"
        );
    }
}

#[test]
fn routes_are_repeated_on_request() {
    let now = Instant::now();
    let (mut session, _) = connected(settings(), peer_settings(), now);
    let mut request = Vec::new();
    message::put(&mut request, Kind::RouteRefresh, &[0, 2, 0, 1]);
    session.receive(&request, now);
    let messages = sent(&mut session);
    assert_eq!(messages.len(), 1);
    assert!(messages[0].1.ends_with(&[64, 0xfd, 0x32, 0, 0, 0, 0, 0, 1]));
}
