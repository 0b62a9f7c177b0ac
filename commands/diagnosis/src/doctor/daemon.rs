//! Checks based on what the daemon reports: its own problems and its features' warnings.
//!
//! Each warning in the daemon's status has a topic, an [`About`]. Most checks here select the
//! warnings for one topic, and [`features`] takes the rest. If the daemon doesn't answer, only
//! [`check`] reports it, and the others return `None`.

use local_node::client;
use node_api::config::MembershipKind;
use node_api::status::{About, PeerState, Status, Warning};

use super::containers::fetch;
use super::context::Context;
use super::problem::NodeProblem;
use crate::cluster::TooOld;

const SUBJECT: &str = "heddle daemon";
const KEYS: About = About::new("keys");
const GOSSIP: About = About::new("gossip");
const CLOCK: About = About::new("clock");
const ETCD: About = About::new("etcd");
const API: About = About::new("api");
const POLICY: About = About::new("policy");
const BGP: About = About::new("bgp");
const MULTICAST: About = About::new("multicast");
pub const SERVICES: About = About::new("services");
/// The warning topics that have a dedicated check.
const CHECKED: [About; 13] = [
    About::PORTS,
    About::ADDRESSES,
    About::PATHS,
    About::HANDSHAKES,
    KEYS,
    GOSSIP,
    CLOCK,
    ETCD,
    API,
    POLICY,
    BGP,
    MULTICAST,
    SERVICES,
];

/// Checks that the daemon runs and has no problem.
pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let status = match &context.status {
        Ok(status) => status,
        Err(error @ client::Error::Timeout(..)) => {
            let remedy = if context.has_kubernetes() {
                "delete Heddle's pod on this node"
            } else if installer::has_systemd() {
                "systemctl restart heddle; for the log, run journalctl -u heddle"
            } else {
                "kill `heddle daemon`, and restart it"
            };
            return Some(vec![NodeProblem::error(
                SUBJECT,
                format!("it is running, but hangs: {error}"),
                remedy,
            )]);
        }
        Err(error @ client::Error::TooOld(_)) => {
            return Some(vec![NodeProblem::error(
                SUBJECT,
                error.to_string(),
                TooOld::remedy(),
            )]);
        }
        Err(error) => {
            let remedy = if context.has_kubernetes() {
                "kubectl get pods -A -l app.kubernetes.io/name=heddle -o wide; for the log, run kubectl -n NAMESPACE logs POD"
            } else if installer::has_systemd() {
                "systemctl start heddle; for the log, run journalctl -u heddle"
            } else {
                "run `heddle daemon` under this host's service manager"
            };
            return Some(vec![NodeProblem::error(SUBJECT, error.to_string(), remedy)]);
        }
    };
    let remedy = "heddle events shows when it started, and how to fix it";
    let problems = reported_problems(status).map(|text| NodeProblem::error(SUBJECT, text, remedy));
    Some(problems.collect())
}

/// The daemon's problems, except for peers without a WireGuard key, which the `encryption` check
/// reports.
fn reported_problems(status: &Status) -> impl Iterator<Item = &String> {
    // The daemon lists this node's own problems first, and then one for each failed peer, in the
    // order of `peers`.
    let failed = status
        .peers
        .values()
        .filter(|peer| peer.state == PeerState::Failed);
    let own_count = status.problems.len().saturating_sub(failed.clone().count());
    let (own, of_peers) = status.problems.split_at(own_count);
    let unexplained = of_peers
        .iter()
        .zip(failed)
        .filter(|(_, peer)| peer.missing_key.is_none());
    own.iter().chain(unexplained.map(|(problem, _)| problem))
}

/// Checks that no node uses another gossip key.
pub fn keys(context: &mut Context) -> Option<Vec<NodeProblem>> {
    source_warnings(context, KEYS, MembershipKind::Gossip)
}

/// Checks that gossip arrives from all peers that answer probes.
pub fn gossip(context: &mut Context) -> Option<Vec<NodeProblem>> {
    source_warnings(context, GOSSIP, MembershipKind::Gossip)
}

/// Checks that the nodes' clocks agree, because gossip depends on them.
pub fn clock(context: &mut Context) -> Option<Vec<NodeProblem>> {
    source_warnings(context, CLOCK, MembershipKind::Gossip)
}

/// Checks that etcd answers, and that all peers have a record there.
pub fn etcd(context: &mut Context) -> Option<Vec<NodeProblem>> {
    source_warnings(context, ETCD, MembershipKind::Etcd)
}

/// Checks that the Kubernetes API is reachable.
pub fn api(context: &mut Context) -> Option<Vec<NodeProblem>> {
    source_warnings(context, API, MembershipKind::Kubernetes)
}

/// Checks that the admission policy, if it is installed, covers the account of the daemon's pod.
/// Prints nothing if the check passes.
pub fn admission(context: &mut Context) -> Option<Vec<NodeProblem>> {
    if !context.config.is_in_pod() {
        return None;
    }
    let answer = fetch::<Option<String>>(context.config, "/ineffective-admission-policy");
    // The `daemon` check reports a daemon that does not answer.
    let policy = answer.ok()??;
    Some(vec![NodeProblem::error(
        format!("ValidatingAdmissionPolicy {policy}"),
        "it does not cover the daemon's service account, so one node's token can change every Node",
        "give the account a name that ends with \"heddle\", and check that a ValidatingAdmissionPolicyBinding has this \"policyName\"",
    )])
}

/// Checks that no other process holds one of the daemon's ports.
pub fn ports(context: &mut Context) -> Option<Vec<NodeProblem>> {
    warnings(context, SUBJECT, About::PORTS)
}

/// Checks that the node has the addresses and ranges that the cluster expects. Prints nothing if
/// the check passes.
pub fn addresses(context: &mut Context) -> Option<Vec<NodeProblem>> {
    warnings(context, SUBJECT, About::ADDRESSES).filter(|problems| !problems.is_empty())
}

/// Reports the warnings from all features that have no dedicated check, including features added by
/// a newer daemon.
pub fn features(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let warnings = context.daemon_status()?.warnings.iter();
    let problems: Vec<NodeProblem> = warnings
        .filter(|warning| !CHECKED.contains(&warning.about))
        .map(|warning| problem(&warning.about.to_string(), warning))
        .collect();
    (!problems.is_empty()).then_some(problems)
}

/// The warnings about one topic; `None` unless the node uses the membership source that reports
/// them.
fn source_warnings(
    context: &Context,
    about: About,
    source: MembershipKind,
) -> Option<Vec<NodeProblem>> {
    if context.config.membership != source {
        return None;
    }
    warnings(context, "membership", about)
}

/// The daemon's warnings about one topic, as problems of `subject`; `None` if the daemon does not
/// answer.
pub fn warnings(context: &Context, subject: &str, about: About) -> Option<Vec<NodeProblem>> {
    let status = context.daemon_status()?;
    let warnings = status
        .warnings
        .iter()
        .filter(|warning| warning.about == about);
    Some(warnings.map(|warning| problem(subject, warning)).collect())
}

/// Converts a daemon warning to a problem, keeping its severity.
fn problem(subject: &str, warning: &Warning) -> NodeProblem {
    NodeProblem {
        severity: warning.verdict,
        ..NodeProblem::error(subject, &warning.text, &warning.remedy)
    }
}

/// Checks that the NetworkPolicies are fully applied, and that updates to them arrive.
pub fn policies(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let enforces_policies = context.daemon_status()?.network_policy.is_some();
    if !enforces_policies {
        return None;
    }
    warnings(context, "policies", POLICY)
}

/// Checks that all BGP peers have the routes to this node's pods.
pub fn bgp(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let uses_bgp = context.config.bgp.is_some();
    if !uses_bgp {
        return None;
    }
    warnings(context, "bgp", BGP)
}

/// Checks that multicast reaches the other nodes.
pub fn multicast(context: &mut Context) -> Option<Vec<NodeProblem>> {
    if !context.config.multicast {
        return None;
    }
    warnings(context, "multicast", MULTICAST)
}

/// Checks that the fast path is available, and that nothing keeps connections from using it.
pub fn fast_path(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let workload = context.workload();
    let state = context.daemon_status()?.fast_path.as_ref()?;
    let unavailable = state.problem.iter().map(|cause| {
        NodeProblem::warning(
            "fast path",
            format!("not available, so all packets use the slow path: {cause}"),
            format!("{workload}s work without it; set \"fast_path\" to false if this is intended"),
        )
    });
    let obstacles = state.obstacles.iter().map(|obstacle| {
        NodeProblem::warning(
            "fast path",
            format!("busy connections stay on the slow path: {obstacle}"),
            format!("these connections work, but with higher latency; to speed them up, exempt established connections between {workload}s from these rules"),
        )
    });
    Some(unavailable.chain(obstacles).collect())
}

#[cfg(test)]
mod tests {
    use node_api::status::{Peer, PendingEncryption};

    use super::*;

    #[test]
    fn missing_key_is_skipped_whatever_its_wording() {
        let peer = |state, missing_key| Peer {
            state,
            missing_key,
            ..Peer::default()
        };
        let key = Some(PendingEncryption::PeerKey);
        let peers = [
            ("n2", peer(PeerState::Probing, key)),
            ("n3", peer(PeerState::Failed, key)),
            ("n4", peer(PeerState::Failed, None)),
        ];
        let status = Status {
            problems: ["disk full", "no key", "no route"].map(String::from).into(),
            peers: peers.map(|(name, peer)| (name.to_owned(), peer)).into(),
            ..Status::default()
        };
        let reported: Vec<_> = reported_problems(&status).collect();
        assert_eq!(reported, ["disk full", "no route"]);
    }
}
