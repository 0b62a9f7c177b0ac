//! Encryption: unencrypted packets are dropped if it is required, and the peers to which packets are not encrypted.

use itertools::Itertools;
use node_api::config::{Encryption, MembershipKind};
use node_api::names::PROTOCOL;
use node_api::status::PeerPath;
use node_host::tables::ENCRYPTION_TABLE;
use overlay_daemon::inspect;
use overlay_daemon::inspect::key_age_days;

use super::context::Context;
use super::problem::Problem;

const SUBJECT: &str = "encryption";
const RESTORED: &str = "heddle status: a running daemon restores it within a second";

pub fn check(context: &mut Context) -> Option<Vec<Problem>> {
    match context.config.encryption {
        Encryption::Off => None,
        Encryption::Preferred => Some(unencrypted_peers(context)),
        Encryption::Required => Some(barriers(context)),
    }
    .map(|problems| problems.into_iter().chain(key_age(context)).collect())
}

fn unencrypted_peers(context: &Context) -> Vec<Problem> {
    let Ok(status) = &context.status else {
        return Vec::new();
    };
    let peers = status.peers.iter();
    let names = peers
        .filter(|(_, peer)| !matches!(peer.path, PeerPath::Wireguard | PeerPath::None))
        .map(|(name, _)| name)
        .join(", ");
    let problem = (!names.is_empty()).then(|| {
        let remedy = "set \"encryption\" to \"preferred\" on these nodes, and open \"wireguard_port\" between all nodes";
        Problem::warning(SUBJECT, format!("packets to {names} are not encrypted"), remedy)
    });
    problem.into_iter().collect()
}

/// Both must exist, since each of them protects while the other one is missing.
fn barriers(context: &mut Context) -> Vec<Problem> {
    let mut problems = Vec::new();
    match context.nft.rules(ENCRYPTION_TABLE) {
        Ok(rules) if rules.is_empty() => {
            let cause = "the nftables table inet heddle_encryption, which drops unencrypted packets, is missing";
            problems.push(Problem::error(SUBJECT, cause, RESTORED));
        }
        Ok(_) => {}
        Err(error) => problems.push(Problem::unknown(SUBJECT, error)),
    }
    match context.route.reject_routes() {
        Ok(routes) => {
            let ours = |cidr| {
                let mut routes = routes.iter();
                routes.any(|route| route.dst == cidr && route.protocol == PROTOCOL)
            };
            let cidrs = context.config.cluster_cidrs.iter();
            problems.extend(cidrs.filter(|cidr| !ours(**cidr)).map(|cidr| {
                let cause = format!(
                    "the route is missing that rejects packets to {cidr} without an encrypted path"
                );
                Problem::error(SUBJECT, cause, RESTORED)
            }));
        }
        Err(error) => problems.push(Problem::unknown(SUBJECT, error)),
    }
    problems.extend(dropped_packets(context));
    problems
}

fn dropped_packets(context: &mut Context) -> Option<Problem> {
    match inspect::unencrypted_drops(&mut context.nft) {
        Ok((0, 0)) => None,
        Ok((sent, received)) => Some(Problem::warning(
            SUBJECT,
            format!(
                "unencrypted packets were dropped: {sent} from this node, {received} from other hosts"
            ),
            "if the numbers grow, set \"encryption\" on the nodes that `heddle peers` shows without a key",
        )),
        Err(error) => Some(Problem::unknown(SUBJECT, error)),
    }
}

fn key_age(context: &Context) -> Option<Problem> {
    let days = key_age_days(context.config)?;
    let text = format!("the WireGuard key is {days} days old");
    let limit = u64::from(context.config.key_rotation_days);
    let is_rotated = limit > 0 && context.config.membership != MembershipKind::Static;
    Some(match is_rotated && days > limit {
        true => Problem::warning(SUBJECT, text, "heddle rotate-key"),
        false => Problem::ok(SUBJECT, text),
    })
}
