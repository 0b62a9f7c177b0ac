//! Which event explains a new one, so that one failure is one entry in a list of events.

use std::collections::VecDeque;
use std::time::Duration;

use jiff::Timestamp;
use node_api::Severity;

use super::{Event, EventDetails, EventKind};

/// A later event is not an effect. Within this time, a peer that fails is suspect, down and removed.
const MAX_DELAY: Duration = Duration::from_secs(600);

/// The id of the event that explains `new`, which is noticed at the time `at`: never that of an effect, so there is only one level.
///
/// | event | is explained by |
/// |---|---|
/// | problem, path or removal of a peer | the first problem of this peer, or that of the underlay |
/// | another problem | that of the underlay |
/// | change of a path | a simultaneous change of the underlay |
/// | objects written to the kernel | the simultaneous change of the node or of peers |
/// | readiness | a simultaneous problem, or its end |
pub fn of(new: &EventDetails, at: Timestamp, events: &VecDeque<Event>) -> Option<u64> {
    let recent = || {
        let events = events.iter().rev();
        events.take_while(|event| at.duration_since(event.at).unsigned_abs() <= MAX_DELAY)
    };
    // What the last event about an object reports is still the case.
    let unresolved = |kind, object: Option<&str>| {
        let mut events = recent().filter(|event| {
            event.details.kind == kind && object.is_none_or(|name| name == event.details.object)
        });
        events
            .next()
            .filter(|event| event.details.severity == Severity::Error)
    };
    let first_now = |is_cause: &dyn Fn(&EventDetails) -> bool| {
        let events = recent().take_while(|event| event.at == at);
        events.filter(|event| is_cause(&event.details)).last()
    };
    let underlay = || unresolved(EventKind::Underlay, None);
    let peer = || unresolved(EventKind::PeerState, Some(&new.object)).or_else(underlay);
    let cause = match (new.kind, new.severity) {
        (EventKind::PeerState, Severity::Error) | (EventKind::PeerGone, _) => peer(),
        (EventKind::PeerPath, _) => {
            peer().or_else(|| first_now(&|event| event.kind == EventKind::Underlay))
        }
        (EventKind::Problem, Severity::Error) => underlay(),
        (EventKind::Kernel, Severity::Ok) => first_now(&|event| {
            use EventKind::{PeerAppeared, PeerGone, PeerPath, PeerState, PodCidrs, Underlay};
            let causes = [
                PodCidrs,
                Underlay,
                PeerAppeared,
                PeerGone,
                PeerState,
                PeerPath,
            ];
            causes.contains(&event.kind)
        }),
        (EventKind::Health, severity) => {
            first_now(&|event| event.severity == severity && event.kind != EventKind::Kernel)
        }
        _ => None,
    }?;
    Some(cause.cause.unwrap_or(cause.id))
}

#[cfg(test)]
mod tests {
    use super::super::Ring;
    use super::*;

    /// Adds events, with the seconds at which they are noticed, and returns their ids and causes.
    fn causes(events: &[(i64, EventKind, Severity, &str, &str)]) -> Vec<(u64, Option<u64>)> {
        let mut ring = Ring::default();
        for (second, kind, severity, object, text) in events {
            let details = EventDetails {
                kind: *kind,
                severity: *severity,
                object: (*object).into(),
                text: (*text).into(),
                remedy: None,
            };
            ring.add(details, Timestamp::constant(*second, 0));
        }
        let events = ring.events.iter();
        events.map(|event| (event.id, event.cause)).collect()
    }

    use EventKind::{Health, Kernel, PeerGone, PeerPath, PeerState, Problem, Underlay};
    use Severity::{Error, Ok, Warning};

    #[test]
    fn failure_of_a_peer_is_one_cause() {
        let failure = [
            (0, PeerState, Error, "n2", "suspect"),
            (0, PeerPath, Warning, "n2", "path changed"),
            (0, Kernel, Ok, "route", "1 written"),
            (0, Health, Error, "n1", "not ready"),
            (5, PeerState, Error, "n3", "unreachable"),
            (9, PeerState, Error, "n2", "down"),
            (60, PeerGone, Warning, "n2", "removed"),
        ];
        let [first, other] = [Some(1), None];
        assert_eq!(
            causes(&failure),
            [
                (1, None),
                (2, first),
                (3, first),
                (4, first),
                (5, other),
                (6, first),
                (7, first)
            ]
        );
    }

    #[test]
    fn recovered_peer_fails_for_another_reason() {
        let events = [
            (0, PeerState, Error, "n2", "unreachable"),
            (9, PeerState, Ok, "n2", "established"),
            (9, Health, Ok, "n1", "ready"),
            (20, PeerState, Error, "n2", "down"),
            (1000, PeerState, Error, "n2", "suspect"),
        ];
        let expected = [(1, None), (2, None), (3, Some(2)), (4, None), (5, None)];
        assert_eq!(causes(&events), expected);
    }

    #[test]
    fn lost_underlay_explains_the_problems_of_all_peers() {
        let events = [
            (0, Underlay, Error, "n1", "lost its underlay addresses"),
            (0, Problem, Error, "eth0", "has no address"),
            (5, PeerState, Error, "n2", "unreachable"),
            (5, PeerState, Error, "n3", "unreachable"),
            (8, Kernel, Warning, "route", "1 repaired"),
        ];
        let expected = [
            (1, None),
            (2, Some(1)),
            (3, Some(1)),
            (4, Some(1)),
            (5, None),
        ];
        assert_eq!(causes(&events), expected);
    }

    /// A repeated event is at the end of the list, after its effects.
    #[test]
    fn repeated_cause_is_not_its_own_effect() {
        let events = [
            (0, PeerState, Error, "n2", "suspect"),
            (5, PeerState, Error, "n2", "down"),
            (9, PeerState, Error, "n2", "suspect"),
        ];
        assert_eq!(causes(&events), [(2, Some(1)), (1, None)]);
    }
}
