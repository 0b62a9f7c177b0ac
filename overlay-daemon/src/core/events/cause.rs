//! Finds the earlier event that explains a new one, so that a failure and its effects show up as a
//! single entry in event lists.

use std::collections::VecDeque;
use std::time::Duration;

use jiff::Timestamp;
use node_api::Severity;

use super::{Event, EventDetails, EventKind};

/// An event can only explain events that follow within this time. It is long enough for a failed
/// peer to become suspect, go down and be removed.
const MAX_DELAY: Duration = Duration::from_secs(600);

/// The kinds of events that make the daemon write kernel objects.
const CAUSES_OF_WRITES: [EventKind; 6] = [
    EventKind::PodCidrs,
    EventKind::Underlay,
    EventKind::PeerAppeared,
    EventKind::PeerGone,
    EventKind::PeerState,
    EventKind::PeerPath,
];

/// Returns the id of the event that explains `new`, which was noticed at `at`. If that event has a
/// cause itself, returns that cause instead, so chains are only one level deep.
///
/// - A peer's problem, path change or removal is explained by the peer's first problem, or else by
///   an underlay problem.
/// - Any other problem is explained by an underlay problem.
/// - A path change can also be explained by a simultaneous underlay change.
/// - Kernel writes are explained by a simultaneous change to the node or its peers.
/// - A readiness change is explained by a problem that began or ended at the same time.
pub fn of(new: &EventDetails, at: Timestamp, events: &VecDeque<Event>) -> Option<u64> {
    let history = History { events, now: at };
    let underlay_problem = || history.unresolved(|event| event.kind == EventKind::Underlay);
    let peer_problem = || {
        history
            .unresolved(|event| event.kind == EventKind::PeerState && event.object == new.object)
            .or_else(underlay_problem)
    };
    let explanation = match (new.kind, new.severity) {
        (EventKind::PeerState, Severity::Error) | (EventKind::PeerGone, _) => peer_problem(),
        (EventKind::PeerPath, _) => peer_problem()
            .or_else(|| history.first_simultaneous(|event| event.kind == EventKind::Underlay)),
        (EventKind::Problem, Severity::Error) => underlay_problem(),
        (EventKind::Kernel, Severity::Ok) => {
            history.first_simultaneous(|event| CAUSES_OF_WRITES.contains(&event.kind))
        }
        (EventKind::Health, severity) => history.first_simultaneous(|event| {
            event.severity == severity && event.kind != EventKind::Kernel
        }),
        _ => None,
    }?;
    Some(explanation.cause.unwrap_or(explanation.id))
}

/// The stored events, viewed from the time of a new event.
#[derive(Clone, Copy)]
struct History<'a> {
    events: &'a VecDeque<Event>,
    now: Timestamp,
}

impl<'a> History<'a> {
    /// The events of the last [`MAX_DELAY`], newest first.
    fn recent(self) -> impl Iterator<Item = &'a Event> {
        let newest_first = self.events.iter().rev();
        newest_first
            .take_while(move |event| self.now.duration_since(event.at).unsigned_abs() <= MAX_DELAY)
    }

    /// Returns the newest matching event if it is an error, which means that nothing has resolved
    /// it yet.
    fn unresolved(self, matches: impl Fn(&EventDetails) -> bool) -> Option<&'a Event> {
        let newest = self.recent().find(|event| matches(&event.details))?;
        (newest.details.severity == Severity::Error).then_some(newest)
    }

    /// The first matching event among those that were noticed together with the new one.
    fn first_simultaneous(self, matches: impl Fn(&EventDetails) -> bool) -> Option<&'a Event> {
        let simultaneous = self.recent().take_while(|event| event.at == self.now);
        simultaneous.filter(|event| matches(&event.details)).last()
    }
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
    fn events_from_one_peer_failure_share_a_cause() {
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
    fn failure_after_a_recovery_is_not_linked_to_the_earlier_cause() {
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
