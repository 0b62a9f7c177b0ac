//! What the daemon reports: its own problems, and those of the membership source and of the fast path.

use node_api::config::MembershipKind;
use node_api::status::{About, Warning};

use super::context::Context;
use super::problem::Problem;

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
/// The subjects of warnings that have a check of their own.
const CHECKED: [About; 11] = [
    About::PORTS,
    About::ADDRESSES,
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

/// The daemon runs and has no problem.
pub fn check(context: &mut Context) -> Option<Vec<Problem>> {
    let status = match &context.status {
        Ok(status) => status,
        Err(error) => {
            let remedy = if context.has_kubernetes() {
                "kubectl -n heddle get pods -o wide; its log: kubectl -n heddle logs POD"
            } else {
                "systemctl start heddle; its log: journalctl -u heddle"
            };
            return Some(vec![Problem::error(SUBJECT, error.to_string(), remedy)]);
        }
    };
    let problems = status.problems.iter();
    let remedy = "heddle events shows since when, and what to do";
    Some(
        problems
            .map(|problem| Problem::error(SUBJECT, problem.to_string(), remedy))
            .collect(),
    )
}

/// No node uses another gossip key.
pub fn keys(context: &mut Context) -> Option<Vec<Problem>> {
    source_warnings(context, KEYS, MembershipKind::Gossip)
}

/// Gossip arrives from all peers that answer probes.
pub fn gossip(context: &mut Context) -> Option<Vec<Problem>> {
    source_warnings(context, GOSSIP, MembershipKind::Gossip)
}

/// The clocks of the nodes agree, on which gossip depends.
pub fn clock(context: &mut Context) -> Option<Vec<Problem>> {
    source_warnings(context, CLOCK, MembershipKind::Gossip)
}

/// etcd answers, and all peers have a record there.
pub fn etcd(context: &mut Context) -> Option<Vec<Problem>> {
    source_warnings(context, ETCD, MembershipKind::Etcd)
}

/// The Kubernetes API is reachable.
pub fn api(context: &mut Context) -> Option<Vec<Problem>> {
    source_warnings(context, API, MembershipKind::Kubernetes)
}

/// No other process holds a port of the daemon.
pub fn ports(context: &mut Context) -> Option<Vec<Problem>> {
    warnings(context, SUBJECT, About::PORTS)
}

/// The node has the addresses and ranges that the cluster expects.
pub fn addresses(context: &mut Context) -> Option<Vec<Problem>> {
    warnings(context, SUBJECT, About::ADDRESSES).filter(|problems| !problems.is_empty())
}

/// The warnings of all features without a check of their own, also those of a later version of the daemon.
pub fn features(context: &mut Context) -> Option<Vec<Problem>> {
    let warnings = context.status.as_ref().ok()?.warnings.iter();
    let problems: Vec<Problem> = warnings
        .filter(|warning| !CHECKED.contains(&warning.about))
        .map(|warning| problem(&warning.about.to_string(), warning))
        .collect();
    (!problems.is_empty()).then_some(problems)
}

/// The warnings of one kind, if the membership source is one that reports them.
fn source_warnings(
    context: &Context,
    about: About,
    source: MembershipKind,
) -> Option<Vec<Problem>> {
    (context.config.membership == source).then(|| warnings(context, "membership", about))?
}

/// `None` if the daemon does not answer.
pub fn warnings(context: &Context, subject: &str, about: About) -> Option<Vec<Problem>> {
    let status = context.status.as_ref().ok()?;
    let warnings = status
        .warnings
        .iter()
        .filter(|warning| warning.about == about);
    Some(warnings.map(|warning| problem(subject, warning)).collect())
}

fn problem(subject: &str, warning: &Warning) -> Problem {
    Problem {
        severity: warning.verdict,
        ..Problem::error(subject, &warning.text, &warning.remedy)
    }
}

/// All parts of the NetworkPolicies are in force, and their changes arrive.
pub fn policies(context: &mut Context) -> Option<Vec<Problem>> {
    context.status.as_ref().ok()?.network_policy.as_ref()?;
    warnings(context, "policies", POLICY)
}

/// All BGP peers have the routes to this node's pods.
pub fn bgp(context: &mut Context) -> Option<Vec<Problem>> {
    context.config.bgp.as_ref()?;
    warnings(context, "bgp", BGP)
}

/// Multicast reaches the other nodes.
pub fn multicast(context: &mut Context) -> Option<Vec<Problem>> {
    context.config.multicast.then_some(())?;
    warnings(context, "multicast", MULTICAST)
}

/// The fast path is available, and nothing keeps connections from it.
pub fn fast_path(context: &mut Context) -> Option<Vec<Problem>> {
    let state = context.status.as_ref().ok()?.fast_path.as_ref()?;
    let unavailable = state.problem.iter().map(|cause| {
        Problem::warning(
            "fast path",
            format!("not available, so all packets use the slow path: {cause}"),
            "pods work without it; set \"fast_path\" to false if this is intended",
        )
    });
    let obstacles = state.obstacles.iter().map(|obstacle| {
        Problem::warning(
            "fast path",
            format!("busy connections stay on the slow path: {obstacle}"),
            "they work, with a higher latency; to speed them up, exempt established connections between pods from it",
        )
    });
    Some(unavailable.chain(obstacles).collect())
}
