//! The first lines of `heddle status`: whether the node works, whether traffic is encrypted, and
//! what to run next.

use cli_common::output::{counted, label, readiness, wrapped_line};
use node_api::Severity;
use node_api::config::MembershipKind;
use node_api::status::{Peer, PeerState, Status};

use super::encryption;

/// Three lines: the verdict with its label, the state of encryption, and the next command.
pub fn text(status: &Status, membership: MembershipKind, columns: usize) -> String {
    let severity = severity(status);
    let head = format!("{:<5}", label(severity));
    let mut text = wrapped_line(columns, &head, &headline(status));
    text += &wrapped_line(columns, "     ", &encryption::sentence(status));
    text += &wrapped_line(
        columns,
        "     -> ",
        &next_step(status, severity, membership),
    );
    text
}

fn severity(status: &Status) -> Severity {
    let is_lost = |state| {
        matches!(
            state,
            PeerState::Unreachable | PeerState::Down | PeerState::Failed
        )
    };
    let has_lost_peer = status.peers.values().any(|peer| is_lost(peer.state));
    let has_error = status
        .warnings
        .iter()
        .any(|warning| warning.verdict == Severity::Error);
    let is_well =
        |peer: &Peer| peer.state == PeerState::Established && peer.pending_encryption.is_none();
    if !status.ready || has_lost_peer || has_error {
        Severity::Error
    } else if count_remarks(status) > 0 || !status.peers.values().all(is_well) {
        Severity::Warning
    } else {
        Severity::Ok
    }
}

fn count_remarks(status: &Status) -> usize {
    status.problems.len() + status.warnings.len()
}

/// One sentence about whether the node is ready and reaches its peers.
fn headline(status: &Status) -> String {
    let all = status.peers.len();
    let missing = all - status.established_peers().count();
    let reach = match (all, missing) {
        (0, _) => "has no peers".to_owned(),
        (1, 0) => "can reach its peer".to_owned(),
        (1, _) => "cannot reach its peer".to_owned(),
        (_, 0) => format!("can reach all {all} peers"),
        _ => format!("cannot reach {missing} of {all} peers"),
    };
    // "but" joins good news with bad news.
    let reaches_all = missing == 0;
    let is_contrast = all > 0 && status.ready != reaches_all;
    let conjunction = if is_contrast { ", but" } else { " and" };
    let loses_ipv6 = status
        .peers
        .values()
        .any(|peer| peer.ipv6_problem.is_some());
    let exception = if loses_ipv6 && reaches_all {
        " over IPv4, but loses IPv6 packets"
    } else {
        ""
    };
    let remarks = match count_remarks(status) {
        0 => String::new(),
        count => format!("; see {} below", counted(count, "message")),
    };
    format!(
        "{} is {}{conjunction} {reach}{exception}{remarks}",
        status.node,
        readiness(status.ready)
    )
}

/// The command that the operator most likely needs next.
fn next_step(status: &Status, severity: Severity, membership: MembershipKind) -> String {
    let program = if membership == MembershipKind::Kubernetes {
        "kubectl heddle"
    } else {
        "heddle"
    };
    if severity != Severity::Ok {
        format!("`{program} doctor` reports the cause and a fix")
    } else if status.peers.is_empty() && membership == MembershipKind::Gossip {
        "`heddle token create` prints a token for adding another host".to_owned()
    } else {
        format!("`{program} check` tests connectivity with two temporary containers")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_peer(state: PeerState) -> Status {
        let peer = Peer {
            state,
            ..Peer::default()
        };
        Status {
            node: "n1".into(),
            ready: true,
            peers: [("n2".to_owned(), peer)].into(),
            ..Status::default()
        }
    }

    #[test]
    fn verdict_is_bad_for_a_ready_node_that_is_cut_off() {
        let status = with_peer(PeerState::Unreachable);
        let verdict = text(&status, MembershipKind::Gossip, 80);
        assert!(
            verdict.starts_with("BAD  n1 is ready, but cannot reach its peer\n"),
            "{verdict}"
        );
        assert!(verdict.contains("`heddle doctor`"), "{verdict}");
        assert!(text(&status, MembershipKind::Kubernetes, 80).contains("`kubectl heddle doctor`"));
    }
}
