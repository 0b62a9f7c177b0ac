//! Reports BGP session changes as events.

use itertools::Itertools;
use node_api::Severity;
use node_api::status::{BgpSession, Status};

use crate::core::events::{EventDetails, EventKind};

/// Returns events for sessions that came up or went down, and for new errors on sessions that
/// cannot start.
pub(super) fn between(old: &Status, new: &Status) -> Vec<EventDetails> {
    new.bgp
        .iter()
        .filter_map(|session| {
            let before = old
                .bgp
                .iter()
                .find(|before| before.peer() == session.peer());
            event(before, session)
        })
        .collect()
}

/// Returns an event if this session's change is worth showing to the operator.
fn event(before: Option<&BgpSession>, session: &BgpSession) -> Option<EventDetails> {
    let details = |severity: Severity, text: String| EventDetails {
        kind: EventKind::BgpSession,
        severity,
        object: session.peer().to_string(),
        text,
        remedy: session.remedy.clone().filter(|_| severity != Severity::Ok),
    };
    let was_established = before.is_some_and(BgpSession::is_established);
    if session.is_established() {
        if was_established {
            return None;
        }
        let prefixes = if session.prefixes.is_empty() {
            "nothing yet".to_owned()
        } else {
            session.prefixes.iter().join(", ")
        };
        let text = format!("BGP session established: announced {prefixes}");
        return Some(details(Severity::Ok, text));
    }
    if was_established {
        let reason = session.last_error.as_deref().unwrap_or("restarting");
        return Some(details(
            Severity::Error,
            format!("BGP session lost: {reason}"),
        ));
    }
    let error = session.last_error.as_ref()?;
    let previous_error = before.and_then(|before| before.last_error.as_ref());
    if previous_error == Some(error) {
        return None;
    }
    Some(details(Severity::Error, format!("no BGP session: {error}")))
}
