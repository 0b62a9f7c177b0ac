//! Accepts pod and Service traffic in the FORWARD chain of iptables-nft while its policy is DROP,
//! as set by Docker and ufw.
//!
//! An `accept` in our own table can't override that policy. We keep our rules at the end of the
//! chain, so that they override only the policy and none of the administrator's rules. We don't use
//! a separate chain, because `iptables -F; iptables -X` would fail if we refilled it between the
//! two commands. The rules are identified by their comments, which survive `iptables-save` and
//! `iptables-restore`.

use ipnetwork::IpNetwork;
use netlink::nft::{Expr, Family, Handle, RuleHandle, Table};
use node_api::names::{DOCKER_CHAIN, TRANSLATED_MARK};
use tracing::{error, info};

use super::Firewall;
use crate::nft::{IPTABLES, Monitor};

const FORWARD: &str = "FORWARD";
const COMMENT_PREFIX: &str = "heddle: pods ";
/// The comment on the `firewall` plugin's rules. That plugin also keeps a rule at the end of the
/// chain, which may follow ours because it only accepts packets.
const PLUGIN_COMMENT: &str = "heddle";

/// The packets that the rules accept.
#[derive(Clone, Copy, Debug, Default)]
pub struct Accepted<'a> {
    pod_ranges: &'a [IpNetwork],
    /// The other networks that may open connections to pods; `None` for all.
    admitted: Option<&'a [IpNetwork]>,
    /// Whether to accept connections that the Services table has marked.
    has_services: bool,
    /// Whether to accept the packets that this node relays.
    has_relays: bool,
}

/// Maintains our rules in the IPv4 and IPv6 FORWARD chains.
#[derive(Debug)]
pub(in crate::overlay) struct ForwardRules {
    nft: Handle,
    has_failed: bool,
}

impl ForwardRules {
    /// Subscribes to the chains of both families. `on_change` is called when a chain may have
    /// changed.
    pub fn new(
        monitor: &Monitor,
        on_change: impl Fn() + Clone + Send + 'static,
    ) -> netlink::Result<Self> {
        for table in IPTABLES {
            monitor.watch_chain(table, FORWARD, on_change.clone())?;
        }
        Ok(Self {
            nft: Handle::new()?,
            has_failed: false,
        })
    }

    /// Updates the chains and returns how many changed. The chains belong to another program, so an
    /// error doesn't affect the node's readiness and is only logged once. `heddle doctor` reports
    /// the consequences.
    pub fn write(&mut self, desired: &Firewall) -> usize {
        let accepted = if desired.has_forward_rules {
            Accepted {
                pod_ranges: desired.pod_ranges(),
                admitted: desired.admitted_networks.as_deref(),
                has_services: desired.has_services,
                has_relays: desired.has_relays,
            }
        } else {
            // Accepting nothing deletes the rules of an earlier configuration.
            Accepted::default()
        };
        let written = apply(&mut self.nft, accepted);
        match &written {
            Ok(0) => {}
            Ok(_) => info!("updated Heddle's rules in the iptables chain FORWARD"),
            Err(_) if self.has_failed => {}
            Err(error) => error!(%error, "cannot change the iptables chain FORWARD"),
        }
        self.has_failed = written.is_err();
        written.unwrap_or_default()
    }
}

/// Makes the chains accept these packets, and deletes our other rules. Returns the number of
/// changed chains.
pub fn apply(nft: &mut Handle, accepted: Accepted) -> netlink::Result<usize> {
    let (v4, v6): (Vec<IpNetwork>, Vec<IpNetwork>) = accepted
        .pod_ranges
        .iter()
        .partition(|range| range.is_ipv4());
    let mut count = 0;
    // `IPTABLES` lists IPv4 first, then IPv6.
    for (table, ranges) in IPTABLES.into_iter().zip([v4, v6]) {
        // A published port should be as open as it is on the runtime's own bridge. Only Docker
        // overrides the DROP policy for published ports, and only in the families whose table it
        // manages.
        let has_docker = nft.chain(table, DOCKER_CHAIN)?.is_some();
        let admitted = accepted.admitted.filter(|_| !has_docker);
        let mut rules: Vec<_> = ranges
            .into_iter()
            .flat_map(|range| rules_for_range(range, admitted))
            .collect();
        if accepted.has_services {
            rules.push((
                format!("{COMMENT_PREFIX}and hosts behind Services"),
                Expr::iptables_connmark(TRANSLATED_MARK),
            ));
        }
        // Relayed packets have transit addresses, which are IPv6.
        if accepted.has_relays && table.family == Family::Ipv6 {
            rules.push((
                format!("{COMMENT_PREFIX}behind relays"),
                Expr::iptables_destination(gossip::transit::PREFIX),
            ));
        }
        let has_changed = apply_to_table(nft, table, &rules)?;
        if has_changed {
            count += 1;
        }
    }
    Ok(count)
}

/// Replaces our rules at the end of the table's FORWARD chain with `rules`, each a comment and a
/// match for packets to accept. If the chain's policy is ACCEPT, no rules are needed. Returns
/// whether the chain changed.
fn apply_to_table(
    nft: &mut Handle,
    table: Table,
    rules: &[(String, Expr)],
) -> netlink::Result<bool> {
    nft.commit_with_retry(table, |nft, transaction| {
        let Some(chain) = nft.chain(table, FORWARD)? else {
            return Ok(false);
        };
        let wanted = if chain.drops { rules } else { &[] };
        let observed = nft.rule_handles(table, FORWARD)?;
        // From our first rule to the end of the chain.
        let tail = observed
            .iter()
            .skip_while(|rule| !is_ours(rule))
            .map(|rule| rule.comment.as_deref())
            .filter(|comment| *comment != Some(PLUGIN_COMMENT));
        if tail.eq(wanted.iter().map(|(comment, _)| Some(comment.as_str()))) {
            return Ok(false);
        }
        for rule in observed.iter().filter(|rule| is_ours(rule)) {
            transaction.delete_rule(FORWARD, rule.handle);
        }
        for (comment, packets) in wanted {
            let rule = packets.clone().counted().then(Expr::accept());
            transaction.add_rule(FORWARD, rule, Some(comment));
        }
        Ok(true)
    })
}

/// Returns the comment and the match for each rule that `range` needs.
fn rules_for_range(range: IpNetwork, admitted: Option<&[IpNetwork]>) -> Vec<(String, Expr)> {
    let rule = |verb: &str, network: IpNetwork, packets: Expr| {
        (format!("{COMMENT_PREFIX}{verb} {network}"), packets)
    };
    let to_pods = || Expr::iptables_destination(range);
    let mut rules = vec![rule("send from", range, Expr::iptables_source(range))];
    let Some(admitted) = admitted else {
        rules.push(rule("receive at", range, to_pods()));
        return rules;
    };
    let replies = to_pods().then(Expr::iptables_ctstate_related_established());
    rules.push(rule("get replies at", range, replies));
    for &network in admitted.iter().filter(|it| it.is_ipv4() == range.is_ipv4()) {
        rules.push(rule(
            "admit",
            network,
            Expr::iptables_source(network).then(to_pods()),
        ));
    }
    rules
}

fn is_ours(rule: &RuleHandle) -> bool {
    let comment = rule.comment.as_deref();
    comment.is_some_and(|comment| comment.starts_with(COMMENT_PREFIX))
}
