//! Events: changes of the node's state, each with the affected object and, for problems, the
//! remedy.

mod cause;
mod conditions;
mod sentence;

use std::collections::{BTreeMap, VecDeque};

use jiff::Timestamp;
use node_api::Severity;
pub use node_api::socket::events::{Event, EventDetails, EventKind};
use tokio::sync::watch;
use tracing::{error, info, warn};

pub(super) use self::conditions::of_conditions;
pub use self::conditions::of_warnings;
use super::Metrics;

const MAX_EVENTS: usize = 200;

/// The most recent events, and a count per kind. Clones share the same log.
#[derive(Clone, Debug, Default)]
pub struct EventLog(watch::Sender<Ring>);

#[derive(Debug, Default)]
struct Ring {
    events: VecDeque<Event>,
    counts: BTreeMap<EventKind, u64>,
    last_id: u64,
}

impl EventLog {
    /// Logs and stores an event.
    pub fn record(&self, details: EventDetails) {
        self.record_all(vec![details]);
    }

    /// Logs and stores events that were noticed together. Pass causes before their effects. A
    /// repeated event is counted and moved to the end, so that a flapping peer doesn't push out all
    /// other events.
    pub fn record_all(&self, events: Vec<EventDetails>) {
        for event in &events {
            let object = &event.object;
            let remedy = event.remedy.as_deref();
            let message = sentence::of(event);
            match event.severity {
                Severity::Error => error!(object, remedy, "{message}"),
                Severity::Warning => warn!(object, remedy, "{message}"),
                Severity::Ok => info!(object, remedy, "{message}"),
            }
        }
        if !events.is_empty() {
            let now = Timestamp::now();
            self.0.send_modify(|ring| {
                for event in events {
                    ring.add(event, now);
                }
            });
        }
    }

    /// The stored events, oldest first.
    pub fn recent(&self) -> Vec<Event> {
        self.0.borrow().events.iter().cloned().collect()
    }

    pub(super) fn add_metrics(&self, metrics: &mut Metrics) {
        let ring = self.0.borrow();
        let counts = ring.counts.iter().map(|(kind, &count)| {
            // The label is the name of the kind in JSON.
            let name = serde_json::to_value(kind).unwrap_or_default();
            debug_assert!(name.is_string(), "{kind:?} must not have fields");
            (name.as_str().unwrap_or_default().to_owned(), count)
        });
        metrics.counters("events", "Events of the daemon by kind", "kind", counts);
    }
}

impl Ring {
    /// Appends an event. If an identical event is already stored, the new one replaces it and
    /// inherits its id and count.
    fn add(&mut self, details: EventDetails, at: Timestamp) {
        *self.counts.entry(details.kind).or_default() += 1;
        let (id, count) = match self.remove_equal(&details) {
            Some(previous) => (previous.id, previous.count + 1),
            None => {
                self.last_id += 1;
                (self.last_id, 1)
            }
        };
        // A repeated event keeps its id, because its earlier effects refer to it. Make sure that it
        // doesn't become its own cause through one of those effects.
        let cause = cause::of(&details, at, &self.events).filter(|cause| *cause != id);
        self.events.push_back(Event {
            id,
            cause,
            at,
            count,
            details,
        });
        if self.events.len() > MAX_EVENTS {
            self.events.pop_front();
        }
    }

    fn remove_equal(&mut self, details: &EventDetails) -> Option<Event> {
        let index = self
            .events
            .iter()
            .position(|event| event.details == *details)?;
        self.events.remove(index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_events_are_counted_and_the_oldest_are_dropped() {
        let mut ring = Ring::default();
        let unreachable = |object: String| EventDetails {
            kind: EventKind::PeerState,
            severity: Severity::Error,
            object,
            text: "unreachable".into(),
            remedy: None,
        };
        for n in 0..2 * MAX_EVENTS {
            ring.add(unreachable("unstable".into()), Timestamp::UNIX_EPOCH);
            ring.add(unreachable(format!("n{n}")), Timestamp::UNIX_EPOCH);
        }
        assert_eq!(ring.events.len(), MAX_EVENTS);
        assert_eq!(ring.counts[&EventKind::PeerState], 4 * MAX_EVENTS as u64);
        let unstable = &ring.events[MAX_EVENTS - 2];
        assert_eq!(
            (&*unstable.details.object, unstable.count),
            ("unstable", 400)
        );
    }
}
