//! Checks that no unencrypted packet leaves the trusted networks: every pair of nodes that needs a
//! tunnel has one, and the routes and rules that stop unencrypted packets are in place.

mod pairs;

use std::collections::BTreeSet;

use ipnetwork::IpNetwork;
use node_api::Guard;
use node_api::config::{Config, Encryption};
use node_api::names::PROTOCOL;
use node_api::tunnels::EncryptionMode;
use node_host::tables::ENCRYPTION_TABLE;
use overlay_daemon::inspect::{self, UntrustedPeers};

pub use self::pairs::possible_mismatch;
use super::context::Context;
use super::problem::NodeProblem;

const SUBJECT: &str = "this node";
const RESTORED: &str = "heddle status: a running daemon restores it within a second";

/// Returns `None` on a node that has nothing to encrypt.
pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let config = context.config;
    let mut problems = context.daemon_status().map_or_else(Vec::new, |status| {
        pairs::problems(status, config, &context.blockades)
    });
    if config.encryption == Encryption::Required {
        // The nftables table and the reject routes each stop unencrypted packets if the other is
        // missing, so check both.
        problems.extend(missing_table(context));
        problems.extend(missing_reject_routes(context, &config.cluster_cidrs));
        problems.extend(dropped_packets(context));
        return Some(problems);
    }
    let subnets = Vec::from_iter(UntrustedPeers::load(config).subnets);
    if !subnets.is_empty() {
        problems.extend(missing_reject_routes(context, &subnets));
        problems.extend(disabled_guards(config));
    }
    (EncryptionMode::stored(config).has_tunnels() || !problems.is_empty()).then_some(problems)
}

/// Returns an error for each of the guards `vxlan_source` and `uplink_source` that is disabled.
/// With `encryption = "auto"`, only these guards drop unencrypted packets that claim to come from
/// an encrypted peer.
fn disabled_guards(config: &Config) -> impl Iterator<Item = NodeProblem> {
    [Guard::VxlanSource, Guard::UplinkSource]
        .into_iter()
        .filter(|guard| config.disabled_guards.contains(guard))
        .map(|guard| {
            let name = guard.name();
            NodeProblem::error(
                format!("guard {name}"),
                "it is disabled, so any host can send unencrypted packets in the name of an encrypted peer",
                format!("remove \"{name}\" from \"disabled_guards\""),
            )
        })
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

/// Returns an error if Heddle's reject route is missing for any of `cidrs`. That route stops
/// packets from leaving unencrypted when there is no tunnel for them.
fn missing_reject_routes(context: &mut Context, cidrs: &[IpNetwork]) -> Option<NodeProblem> {
    let routes = match context.route.reject_routes() {
        Ok(routes) => routes,
        Err(error) => return Some(NodeProblem::unknown(SUBJECT, error)),
    };
    let ours = routes.iter().filter(|route| route.protocol == PROTOCOL);
    let rejected: BTreeSet<IpNetwork> = ours.map(|route| route.dst).collect();
    // Skip the IPv6 CIDRs if the kernel has no IPv6: it cannot have their routes, and cannot send
    // packets to them either.
    let has_ipv6 = context.sysctl("net/ipv6/conf/all/forwarding").is_some();
    let mut needed = cidrs.iter().filter(|cidr| cidr.is_ipv4() || has_ipv6);
    let cidr = needed.find(|cidr| !rejected.contains(cidr))?;
    let cause =
        format!("the route that rejects packets to {cidr} without an encrypted path is missing");
    Some(NodeProblem::error(SUBJECT, cause, RESTORED))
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
            "if the counts keep growing, run `heddle doctor` on the nodes that `heddle peers` shows without a path",
        )),
        Err(error) => Some(NodeProblem::unknown(SUBJECT, error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_guards_against_unencrypted_packets_are_needed() {
        let config = Config {
            disabled_guards: [Guard::StatusRate, Guard::UplinkSource].into(),
            ..Config::default()
        };
        let subjects: Vec<_> = disabled_guards(&config).map(|it| it.subject).collect();
        assert_eq!(subjects, ["guard uplink_source"]);
    }
}
