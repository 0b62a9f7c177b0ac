//! Events of the sessions.

use itertools::Itertools;
use node_api::Severity;
use node_api::status::{BgpSession, Status};

use crate::core::events::{EventDetails, EventKind};

/// Sessions that were established or have ended, and new errors of those that cannot start.
pub(super) fn between(old: &Status, new: &Status) -> Vec<EventDetails> {
    let before = |session: &BgpSession| {
        let mut sessions = old.bgp.iter();
        sessions.find(|before| before.peer() == session.peer())
    };
    let events = new.bgp.iter().filter_map(|session| {
        let before = before(session);
        let was_established = before.is_some_and(BgpSession::is_established);
        let error = session.last_error.as_ref();
        let (severity, text) = match (was_established, session.is_established()) {
            (false, true) => {
                let prefixes = if session.prefixes.is_empty() {
                    "nothing yet".to_owned()
                } else {
                    session.prefixes.iter().join(", ")
                };
                (
                    Severity::Ok,
                    format!("BGP session established: announced {prefixes}"),
                )
            }
            (true, false) => {
                let reason = error.map_or("restarting", String::as_str);
                (Severity::Error, format!("BGP session lost: {reason}"))
            }
            (false, false) if before.and_then(|before| before.last_error.as_ref()) != error => {
                (Severity::Error, format!("no BGP session: {}", error?))
            }
            _ => return None,
        };
        Some(EventDetails {
            kind: EventKind::BgpSession,
            severity,
            object: session.peer().to_string(),
            text,
            remedy: session.remedy.clone().filter(|_| severity != Severity::Ok),
        })
    });
    events.collect()
}
