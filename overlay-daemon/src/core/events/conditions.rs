//! Events about the node's problems and readiness.

use node_api::status::{About, Status, Warning};
use node_api::{Problem, Severity};

use super::{EventDetails, EventKind};

/// Returns an event for each node problem that appeared or disappeared, and for a change in
/// readiness. Peer problems are covered by the peer events.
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

/// An event about `object` for each warning with the subject `about` that appears or disappears.
pub fn of_warnings(old: &Status, new: &Status, about: &About, object: &str) -> Vec<EventDetails> {
    let only_in = |status: &Status, other: &Status| -> Vec<Warning> {
        let is_new =
            |warning: &&Warning| warning.about == *about && !other.warnings.contains(warning);
        status.warnings.iter().filter(is_new).cloned().collect()
    };
    let event = |severity, text, remedy| EventDetails {
        kind: EventKind::Problem,
        severity,
        object: object.to_owned(),
        text,
        remedy,
    };
    let found = only_in(new, old)
        .into_iter()
        .map(|warning| event(warning.verdict, warning.text, Some(warning.remedy)));
    let resolved = only_in(old, new)
        .into_iter()
        .map(|warning| event(Severity::Ok, format!("resolved: {}", warning.text), None));
    found.chain(resolved).collect()
}
