//! Turns an event into a sentence for the log. Lists of events show `OBJECT: TEXT` instead, so the
//! text alone, such as "unreachable", doesn't say what it is about.

use node_api::Severity;

use super::{EventDetails, EventKind};

pub fn of(event: &EventDetails) -> String {
    let EventDetails { object, text, .. } = event;
    // Names and addresses contain no spaces, unlike "200 peers" or a list of addresses.
    let is_plural = object.contains(' ');
    let (peer, is, was) = if is_plural {
        (object.clone(), "are", "were")
    } else {
        (format!("peer {object}"), "is", "was")
    };
    match (event.kind, event.severity) {
        (EventKind::Daemon, Severity::Ok) => format!("{text} on node {object}"),
        (EventKind::Health, _) => format!("node {object} is {text}"),
        (EventKind::Conflist, _) => format!("the conflist {object} was {text}"),
        (EventKind::PodCidrs | EventKind::Underlay, Severity::Warning) => {
            format!("node {object}'s {text}")
        }
        (EventKind::PodCidrs | EventKind::Underlay, _) => format!("node {object} {text}"),
        (EventKind::Kernel, _) => text.clone(),
        (EventKind::PeerAppeared | EventKind::PeerGone, _) => format!("{peer} {was} {text}"),
        // Most states are adjectives, but two bring their own verb.
        (EventKind::PeerState, _) => match text.split_once(' ') {
            Some(("has", rest)) if is_plural => format!("{peer} have {rest}"),
            Some(("has" | "cannot", _)) => format!("{peer} {text}"),
            _ => format!("{peer} {is} {text}"),
        },
        (EventKind::PeerPath, _) => format!("for {peer}, the {text}"),
        (EventKind::BgpSession, _) => format!("router {object}: {text}"),
        (EventKind::Service, Severity::Ok) => format!("{object} {is} now {text}"),
        (EventKind::Daemon | EventKind::Problem | EventKind::Service, _) => {
            format!("{object}: {text}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sentences_name_their_object() {
        use EventKind::{Health, PeerGone, PeerPath, PeerState, Underlay};
        use Severity::{Error, Warning};

        #[rustfmt::skip]
        let cases = [
            (Health, Error, "n1", "not ready", "node n1 is not ready"),
            (Underlay, Error, "n1", "lost its addresses", "node n1 lost its addresses"),
            (Underlay, Warning, "n1", "overlay MTU changed", "node n1's overlay MTU changed"),
            (PeerState, Error, "n2", "unreachable: no reply", "peer n2 is unreachable: no reply"),
            (PeerState, Error, "n2", "cannot be programmed", "peer n2 cannot be programmed"),
            (PeerState, Warning, "9 peers", "has no subnet yet", "9 peers have no subnet yet"),
            (PeerGone, Warning, "9 peers", "removed", "9 peers were removed"),
            (PeerPath, Warning, "n2", "path changed", "for peer n2, the path changed"),
        ];
        for (kind, severity, object, text, expected) in cases {
            let event = EventDetails {
                kind,
                severity,
                object: object.into(),
                text: text.into(),
                remedy: None,
            };
            assert_eq!(of(&event), expected);
        }
    }
}
