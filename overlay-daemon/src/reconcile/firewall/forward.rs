//! Accepts packets of pods in the chain FORWARD of iptables (its nftables variant), while its policy is DROP, as Docker and ufw set it.
//!
//! An `accept` in our own table cannot override that policy. The rules are kept at the end of the chain, so that they replace only the
//! policy, and no rule of the administrator. They have no chain of their own: `iptables -F; iptables -X` would fail if it were filled
//! again in between. Their comments identify them, also after `iptables-save` and `iptables-restore`.

use ipnetwork::IpNetwork;
use netlink::nft::{Expr, Family, Handle, RuleHandle, Table};

const FORWARD: &str = "FORWARD";
const COMMENT_PREFIX: &str = "heddle: pods ";
/// The comment of the rules of the plugin `firewall`, which also keeps one at the end. It only accepts packets.
const PLUGIN_COMMENT: &str = "heddle";

/// Makes the chains accept packets from and to these ranges, and deletes our other rules. Returns the number of changed chains.
///
/// # Errors
/// The kernel's error.
pub fn apply(nft: &mut Handle, ranges: &[IpNetwork]) -> netlink::Result<usize> {
    let (v4, v6): (Vec<_>, Vec<_>) = ranges.iter().partition(|range| range.is_ipv4());
    let mut count = 0;
    for (family, ranges) in [(Family::Ipv4, v4), (Family::Ipv6, v6)] {
        count += usize::from(apply_to_family(nft, family, &ranges)?);
    }
    Ok(count)
}

fn apply_to_family(
    nft: &mut Handle,
    family: Family,
    ranges: &[IpNetwork],
) -> netlink::Result<bool> {
    let table = Table {
        family,
        name: "filter",
    };
    nft.commit_with_retry(table, |nft, transaction| {
        let Some(chain) = nft.chain(table, FORWARD)? else {
            return Ok(false);
        };
        let ranges = ranges.iter().filter(|_| chain.drops);
        let wanted: Vec<_> = ranges.copied().flat_map(rules).collect();
        let observed = nft.rule_handles(table, FORWARD)?;
        // From our first rule to the end of the chain.
        let tail = observed.iter().skip_while(|rule| !is_ours(rule));
        let tail = tail.map(|rule| rule.comment.as_deref());
        let tail = tail.filter(|comment| *comment != Some(PLUGIN_COMMENT));
        if tail.eq(wanted.iter().map(|(comment, _)| Some(comment.as_str()))) {
            return Ok(false);
        }
        for rule in observed.iter().filter(|rule| is_ours(rule)) {
            transaction.delete_rule(FORWARD, rule.handle);
        }
        for (comment, packets) in wanted {
            let rule = packets.counted().then(Expr::accept());
            transaction.add_rule(FORWARD, rule, Some(&comment));
        }
        Ok(true)
    })
}

/// The comment and the packets of each rule for a range.
fn rules(range: IpNetwork) -> [(String, Expr); 2] {
    [
        ("send from", Expr::iptables_source(range)),
        ("receive at", Expr::iptables_destination(range)),
    ]
    .map(|(direction, packets)| (format!("{COMMENT_PREFIX}{direction} {range}"), packets))
}

fn is_ours(rule: &RuleHandle) -> bool {
    let comment = rule.comment.as_deref();
    comment.is_some_and(|comment| comment.starts_with(COMMENT_PREFIX))
}
