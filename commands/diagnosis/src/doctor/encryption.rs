//! Checks encryption between nodes. If encryption is preferred, the check lists the peers that get
//! unencrypted packets. If it is required, the check looks for the rules and routes that drop
//! unencrypted packets.

use itertools::Itertools;
use node_api::config::{Encryption, MembershipKind};
use node_api::names::PROTOCOL;
use node_host::tables::ENCRYPTION_TABLE;
use overlay_daemon::inspect;
use overlay_daemon::inspect::key_age_days;

use super::context::Context;
use super::problem::NodeProblem;

const SUBJECT: &str = "this node";
const RESTORED: &str = "heddle status: a running daemon restores it within a second";

pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let mut problems = Vec::new();
    match context.config.encryption {
        Encryption::Auto if !context.config.has_tunnels() => return None,
        Encryption::Auto => problems.extend(unencrypted_peers(context)),
        Encryption::Required => {
            // Both the table and the routes must exist, because each is the safety net for the
            // other.
            problems.extend(missing_table(context));
            problems.extend(missing_reject_routes(context));
            problems.extend(dropped_packets(context));
        }
    }
    problems.extend(key_age(context));
    Some(problems)
}

/// Returns a single warning listing the peers that this node doesn't reach over WireGuard. A peer
/// without any path gets no packets, so it is not listed.
fn unencrypted_peers(context: &Context) -> Option<NodeProblem> {
    let names = context
        .daemon_status()?
        .peers
        .iter()
        .filter(|(_, peer)| peer.pending_encryption.is_some())
        .map(|(name, _)| name)
        .join(", ");
    if names.is_empty() {
        return None;
    }
    let cause = format!("packets to {names} are not encrypted");
    let remedy = "set \"encryption\" to \"preferred\" on these nodes, and open \"wireguard_port\" between all nodes";
    Some(NodeProblem::warning(SUBJECT, cause, remedy))
}

fn missing_table(context: &mut Context) -> Option<NodeProblem> {
    match context.nft.rules(ENCRYPTION_TABLE) {
        Ok(rules) if rules.is_empty() => {
            let cause = "the nftables table inet heddle_encryption, which drops unencrypted packets, is missing";
            Some(NodeProblem::error(SUBJECT, cause, RESTORED))
        }
        Ok(_) => None,
        Err(error) => Some(NodeProblem::unknown(SUBJECT, error)),
    }
}

/// Returns a problem for each cluster CIDR that lacks our reject route, which stops packets that
/// have no tunnel.
fn missing_reject_routes(context: &mut Context) -> Vec<NodeProblem> {
    let routes = match context.route.reject_routes() {
        Ok(routes) => routes,
        Err(error) => return vec![NodeProblem::unknown(SUBJECT, error)],
    };
    let mut problems = Vec::new();
    for cidr in &context.config.cluster_cidrs {
        let has_route = routes
            .iter()
            .any(|route| route.dst == *cidr && route.protocol == PROTOCOL);
        if !has_route {
            let cause = format!(
                "the route that rejects packets to {cidr} without an encrypted path is missing"
            );
            problems.push(NodeProblem::error(SUBJECT, cause, RESTORED));
        }
    }
    problems
}

/// A warning if the table has dropped unencrypted packets since its creation.
fn dropped_packets(context: &mut Context) -> Option<NodeProblem> {
    match inspect::unencrypted_drops(&mut context.nft) {
        Ok((0, 0)) => None,
        Ok((sent, received)) => Some(NodeProblem::warning(
            SUBJECT,
            format!(
                "unencrypted packets were dropped: {sent} from this node, {received} from other hosts"
            ),
            "if the counts keep growing, set \"encryption\" on the nodes that `heddle peers` shows without a key",
        )),
        Err(error) => Some(NodeProblem::unknown(SUBJECT, error)),
    }
}

/// Reports the WireGuard key's age: as a warning if rotation is overdue, and otherwise as an `ok`
/// line.
fn key_age(context: &Context) -> Option<NodeProblem> {
    let days = key_age_days(context.config)?;
    let text = format!("the WireGuard key is {days} days old");
    let limit = u64::from(context.config.key_rotation_days);
    // A limit of 0 disables rotation. With a static node list, the daemon also keeps its key,
    // because peers could not learn a new one.
    let is_rotated = limit > 0 && context.config.membership != MembershipKind::Static;
    if is_rotated && days > limit {
        Some(NodeProblem::warning(SUBJECT, text, "heddle rotate-key"))
    } else {
        Some(NodeProblem::ok(SUBJECT, text))
    }
}
