//! Properties that must hold for arbitrary input. Used by this crate's tests and by `fuzz/`.

#[cfg(test)]
mod tests;

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use crate::message::{self, Kind};
use crate::{BfdSession, Session, SessionState, Settings, bfd};

/// Settings for an eBGP session from AS 64512 to AS 64500.
pub(crate) fn settings() -> Settings {
    Settings {
        asn: 64512,
        peer_asn: 64500,
        router_id: [192, 0, 2, 1].into(),
        hold_time: 90,
        restart_time: 120,
        is_passive: false,
        has_extended_next_hop: false,
        has_extended_parameters: false,
        local_preference: 100,
        med: None,
        communities: Vec::new(),
    }
}

pub(crate) fn peer_settings() -> Settings {
    Settings {
        asn: 64500,
        peer_asn: 64512,
        router_id: [192, 0, 2, 2].into(),
        ..settings()
    }
}

/// Feeds `bytes` to a session in each connected state: both as is, and as the content of each
/// message type.
pub fn session(bytes: &[u8]) {
    let now = Instant::now();
    for state in [
        SessionState::OpenSent,
        SessionState::OpenConfirm,
        SessionState::Established,
    ] {
        receive(state, bytes, now);
        use Kind::{Keepalive, Notification, Open, RouteRefresh, Update};
        for kind in [Open, Update, Notification, Keepalive, RouteRefresh] {
            let mut message = Vec::new();
            message::put(&mut message, kind, &bytes[..bytes.len().min(4000)]);
            receive(state, &message, now);
        }
    }
}

/// Feeds `bytes` to a BFD session as datagrams. The session must keep going, and send at most one
/// reply to each.
pub fn path(bytes: &[u8]) {
    let mut now = Instant::now();
    let mut session = BfdSession::new(Duration::from_millis(100), NonZeroU32::MIN, now);
    for datagram in bytes.chunks(bfd::LENGTH) {
        // A reply is never a request: otherwise two speakers could answer each other forever.
        let reply = session.receive(datagram, now);
        const POLL: u8 = 0x20;
        const FINAL: u8 = 0x10;
        assert!(reply.is_none_or(|reply| reply[1] & (POLL | FINAL) == FINAL));
        now = session.next_timer().map_or(now, |timer| timer.max(now));
        session.advance(now);
        assert!(session.next_timer().is_none_or(|timer| timer > now));
    }
}

/// Delivers `bytes`, and checks that the session either survives, or ends with a reason and
/// retries.
fn receive(state: SessionState, bytes: &[u8], now: Instant) {
    let mut session = in_state(state, now);
    let sent = session.output().len();
    session.record_sent(sent);
    session.receive(bytes, now);
    let mut output = session.output();
    let mut last = None;
    // An invalid message ends the loop early, and so fails the assertion.
    while let Ok(Some(message)) = message::first(output) {
        last = Some(message.kind);
        output = &output[message.length..];
    }
    assert!(output.is_empty(), "an invalid message was sent");
    if !session.state().is_connected() {
        let failure = session.failure().map(ToString::to_string);
        assert!(failure.is_some_and(|text| !text.contains(char::is_control)));
        let has_received = matches!(session.failure(), Some(crate::Failure::Received(_)));
        assert!(has_received || last == Some(Kind::Notification));
        session.advance(now + Duration::from_secs(60));
        assert_eq!(session.state(), SessionState::Connect);
    }
}

/// A session that has exchanged messages with a correct peer until it has reached this state.
fn in_state(state: SessionState, now: Instant) -> Session {
    let has_restarted = false;
    let mut session = Session::new(settings(), has_restarted, now);
    let mut peer = Session::new(peer_settings(), has_restarted, now);
    session.record_connection(now);
    peer.record_connection(now);
    while session.state() != state {
        // One message at a time, to stop in the requested state.
        let length = match message::first(peer.output()) {
            Ok(Some(message)) => message.length,
            Ok(None) => 0,
            Err(error) => unreachable!("the peer has sent an invalid message: {error}"),
        };
        session.receive(&peer.output()[..length], now);
        peer.record_sent(length);
        peer.receive(session.output(), now);
        let sent = session.output().len();
        session.record_sent(sent);
    }
    session
}
