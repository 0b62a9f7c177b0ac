//! Events of the node's problems and its readiness.

use model::status::Status;
use model::{Problem, Severity};

use super::{EventDetails, EventKind};

/// Problems of the node, and its readiness. Problems of peers are part of the events of peers.
pub fn of_conditions(old: &Status, new: &Status) -> Vec<EventDetails> {
    let mut events = Vec::new();
    let only_in = |status: &Status, other: &Status| -> Vec<Problem> {
        let problems = status.node_problems.iter();
        problems
            .filter(|problem| !other.node_problems.contains(problem))
            .cloned()
            .collect()
    };
    for problem in only_in(new, old) {
        events.push(EventDetails {
            kind: EventKind::Problem,
            severity: Severity::Error,
            object: problem.subject,
            text: problem.cause,
            remedy: problem.remedy,
        });
    }
    for problem in only_in(old, new) {
        events.push(EventDetails {
            kind: EventKind::Problem,
            severity: Severity::Ok,
            object: problem.subject,
            text: format!("resolved: {}", problem.cause),
            remedy: None,
        });
    }
    let readiness = |severity, text: &str, remedy: Option<&str>| EventDetails {
        kind: EventKind::Health,
        severity,
        object: new.node.clone(),
        text: text.to_owned(),
        remedy: remedy.map(str::to_owned),
    };
    match (old.ready, new.ready) {
        (false, true) => events.push(readiness(Severity::Ok, "ready", None)),
        (true, false) => events.push(readiness(
            Severity::Error,
            "not ready",
            Some("`heddle status` shows all problems"),
        )),
        _ => {}
    }
    events
}
