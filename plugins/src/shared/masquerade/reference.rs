//! Checks and removes the masquerading rules that the reference plugins created for a pod. With
//! iptables-nft, each container has its own chain in the `nat` tables, reached from rules in
//! POSTROUTING. With the nftables backend, each address has a rule in the `cni_plugins_masquerade`
//! table. Objects shared by all pods are left in place.

use std::net::IpAddr;

use base::IpFamily;
use cni::{Attachment, Call, Result};
use foreign_rules::LegacyTable;
use netlink::nft::{Family, Handle, RuleHandle, Table};
use netlink::raw::octets;

use crate::shared::error::{Failures, kernel};
use crate::shared::interface::check::check_failed;
use crate::shared::{reference, stale};

const POSTROUTING: &str = "POSTROUTING";
const CHAIN_PREFIX: &str = "CNI-";
const CHAIN_DIGITS: usize = 24;
/// Table and chain of the nftables backend (`pkg/ip/ipmasq_nftables_linux.go`).
const NFTABLES: Table = Table::new(Family::Inet, "cni_plugins_masquerade");
const NFTABLES_CHAIN: &str = "masq_checks";
/// Comments in that chain start with two hashes, each of this length.
const COMMENT_DIGITS: usize = 16;

/// Checks that one of the reference's backends masquerades this address of the attachment.
///
/// # Errors
/// Code 999 if none does.
pub fn check(nft: &mut Handle, call: &Call, address: IpAddr) -> Result<()> {
    let family = IpFamily::of(address);
    // Netlink does not show the rules of `iptables-legacy`, so they get the benefit of the doubt.
    if LegacyTable::exists(family, "nat") {
        return Ok(());
    }
    let [ipv4, ipv6] = reference::tables("nat");
    let nat = family.choose(ipv4, ipv6);
    let mut rules = nft.rule_handles(nat, POSTROUTING).map_err(kernel)?;
    rules.extend(nft.rule_handles(NFTABLES, NFTABLES_CHAIN).map_err(kernel)?);
    let chain = chain_name(&call.conf.name, &call.attachment);
    let prefix = comment_prefix(&call.conf.name, &call.attachment);
    let source = octets(address);
    let masquerades = |rule: &RuleHandle| {
        let comment = rule.comment.as_deref().unwrap_or_default();
        let is_own = rule.jump.as_ref() == Some(&chain) || comment.starts_with(&prefix);
        is_own && rule.values.contains(&source)
    };
    if rules.iter().any(masquerades) {
        return Ok(());
    }
    Err(check_failed(format!(
        "{address} is not masqueraded, because the reference plugin's rule is missing: recreate the pod"
    )))
}

/// Removes the attachment's rules, if any.
pub fn remove(nft: &mut Handle, call: &Call) -> Result<()> {
    let network = &call.conf.name;
    let chain = chain_name(network, &call.attachment);
    let mut failures = Failures::default();
    for table in reference::tables("nat") {
        if nft.chain(table, &chain).map_err(kernel)?.is_some() {
            let is_own = |rule: &RuleHandle| rule.jump.as_ref() == Some(&chain);
            failures.record(reference::delete_rules_and_chains(
                nft,
                table,
                POSTROUTING,
                is_own,
            ));
        }
    }
    let prefix = comment_prefix(network, &call.attachment);
    failures.record(remove_nftables_rules(nft, |comment| {
        comment.starts_with(&prefix)
    }));
    failures.into_result()
}

/// Removes the rules of the network's stale attachments.
pub fn gc(nft: &mut Handle, call: &Call) -> Result<()> {
    let network = &call.conf.name;
    let valid = stale::valid_attachments(call);
    let mut failures = Failures::default();
    let valid_chains: Vec<_> = valid
        .iter()
        .map(|attachment| chain_name(network, attachment))
        .collect();
    let network_comment = format!("name: \"{network}\" id: \"");
    let removed = reference::gc_nat_chains(nft, POSTROUTING, &network_comment, |chain| {
        // Other reference plugins use chains with the same prefix.
        reference::is_object_name(chain, CHAIN_PREFIX, CHAIN_DIGITS)
            && !valid_chains.contains(chain)
    });
    failures.record(removed);
    let network_prefix = format!("{}-", reference::sha512_hex(network, COMMENT_DIGITS));
    let valid_prefixes: Vec<_> = valid
        .iter()
        .map(|attachment| comment_prefix(network, attachment))
        .collect();
    failures.record(remove_nftables_rules(nft, |comment| {
        comment.starts_with(&network_prefix)
            && !valid_prefixes
                .iter()
                .any(|prefix| comment.starts_with(prefix))
    }));
    failures.into_result()
}

fn chain_name(network: &str, attachment: &Attachment) -> String {
    reference::object_name(CHAIN_PREFIX, CHAIN_DIGITS, network, attachment)
}

/// The comment prefix that identifies an attachment's rules in [`NFTABLES`].
fn comment_prefix(network: &str, attachment: &Attachment) -> String {
    let Attachment {
        container_id,
        ifname,
    } = attachment;
    let instance = reference::sha512_hex(&format!("{ifname}:{container_id}"), COMMENT_DIGITS);
    format!(
        "{}-{instance}",
        reference::sha512_hex(network, COMMENT_DIGITS)
    )
}

fn remove_nftables_rules(nft: &mut Handle, is_stale: impl Fn(&str) -> bool) -> Result<()> {
    reference::delete_rules(nft, NFTABLES, &[NFTABLES_CHAIN], |rule| {
        rule.comment.as_deref().is_some_and(&is_stale)
    })
}
