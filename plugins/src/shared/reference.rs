//! Shared helpers for cleaning up after pods that the reference plugins
//! (github.com/containernetworking/plugins) attached. The plugin-specific parts are in each
//! plugin's `reference.rs`.

use cni::{Attachment, Call, Result};
use netlink::nft::{Family, Handle, RuleHandle, Table};
use netlink::raw::octets;
use sha2::{Digest, Sha512};

use crate::shared::error::{Failures, kernel};

/// The tables of this name for IPv4 and IPv6: `iptables` and the reference plugins use one table
/// per address family.
pub const fn tables(name: &'static str) -> [Table; 2] {
    [
        Table::new(Family::Ipv4, name),
        Table::new(Family::Ipv6, name),
    ]
}

/// The name that the reference plugins give a chain or link: `prefix`, then the first `digits` hex
/// digits of a hash of the network and container id (`MustFormatHashWithPrefix` in
/// pkg/utils/utils.go).
pub fn object_name(prefix: &str, digits: usize, network: &str, attachment: &Attachment) -> String {
    let input = format!("{network}{}", attachment.container_id);
    format!("{prefix}{}", sha512_hex(&input, digits))
}

/// Whether `name` has the form of an [`object_name`].
pub fn is_object_name(name: &str, prefix: &str, digits: usize) -> bool {
    name.strip_prefix(prefix).is_some_and(|hash| {
        hash.len() == digits && hash.bytes().all(|digit| digit.is_ascii_hexdigit())
    })
}

/// The first `digits` hex digits of the SHA-512 of `text`.
pub fn sha512_hex(text: &str, digits: usize) -> String {
    let mut hash = hex::encode(Sha512::digest(text));
    hash.truncate(digits);
    hash
}

/// The pod's addresses from `prevResult`, as the raw bytes found in nftables rules. Empty without
/// `prevResult`.
pub fn pod_addresses(call: &Call) -> Vec<Vec<u8>> {
    let ips = call.conf.prev_result.iter().flat_map(|result| &result.ips);
    ips.map(|ip| octets(ip.address.ip())).collect()
}

/// Deletes the rules in `chains` for which `is_stale` is true. The reference plugins create these
/// chains together: if the first one is missing, the others are not read. A missing chain is not an
/// error.
pub fn delete_rules(
    nft: &mut Handle,
    table: Table,
    chains: &[&str],
    is_stale: impl Fn(&RuleHandle) -> bool,
) -> Result<()> {
    nft.commit_with_retry(table, |nft, transaction| {
        if nft.chain(table, chains[0])?.is_none() {
            return Ok(());
        }
        for chain in chains {
            for rule in nft.rule_handles(table, chain)? {
                if is_stale(&rule) {
                    transaction.delete_rule(chain, rule.handle);
                }
            }
        }
        Ok(())
    })
    .map_err(kernel)
}

/// Deletes a network's stale per-container chains from the `nat` tables, along with the jumps to
/// them from `parent`. `is_stale` is called with a chain's name. That name is a hash and doesn't
/// reveal the network, so we only consider chains whose jump has a comment that starts with
/// `network_comment`.
pub fn gc_nat_chains(
    nft: &mut Handle,
    parent: &str,
    network_comment: &str,
    is_stale: impl Fn(&String) -> bool,
) -> Result<()> {
    let is_stale_jump = |rule: &RuleHandle| {
        let comment = rule.comment.as_deref().unwrap_or_default();
        comment.starts_with(network_comment) && rule.jump.as_ref().is_some_and(&is_stale)
    };
    let mut failures = Failures::default();
    for table in tables("nat") {
        failures.record(delete_rules_and_chains(nft, table, parent, is_stale_jump));
    }
    failures.into_result()
}

/// Deletes the rules in chain `parent` for which `is_stale` is true, and the chains that these
/// rules jump to. A missing chain is not an error.
pub fn delete_rules_and_chains(
    nft: &mut Handle,
    table: Table,
    parent: &str,
    is_stale: impl Fn(&RuleHandle) -> bool,
) -> Result<()> {
    nft.commit_with_retry(table, |nft, transaction| {
        if nft.chain(table, parent)?.is_none() {
            return Ok(());
        }
        let mut chains = Vec::new();
        for rule in nft.rule_handles(table, parent)? {
            if is_stale(&rule) {
                transaction.delete_rule(parent, rule.handle);
                chains.extend(rule.jump);
            }
        }
        chains.sort_unstable();
        chains.dedup();
        for chain in &chains {
            transaction.delete_chain(chain);
        }
        Ok(())
    })
    .map_err(kernel)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_names_match_the_reference_plugins() {
        // printf 'netc1' | sha512sum
        let attachment = Attachment {
            container_id: "c1".to_owned(),
            ifname: "eth0".to_owned(),
        };
        for (prefix, digits, name) in [
            ("CNI-DN-", 21, "CNI-DN-623e1c388032b20529218"),
            ("bwp", 12, "bwp623e1c388032"),
            ("CNI-", 24, "CNI-623e1c388032b20529218ecc"),
        ] {
            assert_eq!(object_name(prefix, digits, "net", &attachment), name);
            assert!(is_object_name(name, prefix, digits));
        }
        assert!(!is_object_name("CNI-HOSTPORT-DNAT", "CNI-", 24));
    }
}
