//! Handles the rules that the reference plugin created for a pod, in either variant of `iptables`.
//!
//! FORWARD jumps to `CNI-FORWARD`, which jumps to the admin chain and holds two rules per address.
//! Only the address identifies these rules, so DEL needs `prevResult` to remove them. An ingress
//! policy consists of rules for the pod's bridge in two more chains. The chains themselves are
//! never removed.

use std::net::IpAddr;

use base::IpFamily;
use cni::{Call, Result};
use netlink::nft::{Handle, RuleHandle};
use netlink::raw::octets;

use super::conf::{FirewallConf, IngressPolicy};
use super::forward::{FORWARD, by_table};
use super::legacy::{self, ListedRule};
use crate::shared::error::{Failures, kernel};
use crate::shared::reference;

const POD_CHAIN: &str = "CNI-FORWARD";
const SOURCE_CHAIN: &str = "CNI-ISOLATION-STAGE-1";
const DESTINATION_CHAIN: &str = "CNI-ISOLATION-STAGE-2";
const RULES_PER_ADDRESS: usize = 2;

/// Removes any nftables rules for the addresses in `prevResult`.
pub fn remove(nft: &mut Handle, call: &Call) -> Result<()> {
    let addresses = reference::pod_addresses(call);
    if addresses.is_empty() {
        return Ok(());
    }
    let mut failures = Failures::default();
    for table in reference::tables("filter") {
        failures.record(reference::delete_rules(nft, table, &[POD_CHAIN], |rule| {
            addresses.iter().any(|address| accepts(rule, address))
        }));
    }
    failures.into_result()
}

/// Whether the reference plugin wrote this `iptables-legacy` rule for an address in `prevResult`.
pub fn is_legacy_rule(call: &Call, listed: &ListedRule) -> bool {
    listed.chain == POD_CHAIN
        && reference::pod_addresses(call)
            .iter()
            .any(|address| accepts(&listed.rule, address))
}

/// Whether the reference plugin's rules accept the packets of all addresses.
pub fn is_forwarded(nft: &mut Handle, conf: &FirewallConf, addresses: &[IpAddr]) -> Result<bool> {
    let chains = [FORWARD, POD_CHAIN];
    holds_for_each_family(nft, addresses, chains, |[forward, rules], ips| {
        let is_accepted = |ip: &IpAddr| {
            let address = octets(*ip);
            rules.iter().filter(|rule| accepts(rule, &address)).count() >= RULES_PER_ADDRESS
        };
        has_jump(forward, POD_CHAIN)
            && has_jump(rules, conf.admin_chain_name())
            && ips.iter().all(is_accepted)
    })
}

/// Whether the reference plugin's rules apply the policy to the bridge.
pub fn has_policy(
    nft: &mut Handle,
    policy: IngressPolicy,
    bridge: &str,
    addresses: &[IpAddr],
) -> Result<bool> {
    let has_rule = |rules: &[RuleHandle], jump: Option<&str>| {
        let mut rules = rules.iter();
        rules.any(|rule| rule.jump.as_deref() == jump && !rule.accepts && names(rule, bridge))
    };
    let chains = [FORWARD, SOURCE_CHAIN, DESTINATION_CHAIN];
    holds_for_each_family(nft, addresses, chains, |[forward, from, to], _| {
        has_jump(forward, SOURCE_CHAIN)
            && has_rule(from, Some(DESTINATION_CHAIN))
            && has_rule(to, None)
            && (policy == IngressPolicy::SameBridge || has_rule(from, None))
    })
}

/// Whether, for every address family in `addresses`, `holds` is true in at least one variant of
/// `iptables`. `holds` receives the rules in `chains` and that family's addresses.
fn holds_for_each_family<const N: usize>(
    nft: &mut Handle,
    addresses: &[IpAddr],
    chains: [&str; N],
    holds: impl Fn(&[Vec<RuleHandle>; N], &[IpAddr]) -> bool,
) -> Result<bool> {
    for (table, ips) in by_table(addresses) {
        let Some(family) = ips.first().copied().map(IpFamily::of) else {
            continue;
        };
        let mut in_nftables = chains.map(|_| Vec::new());
        for (rules, chain) in in_nftables.iter_mut().zip(chains) {
            *rules = nft.rule_handles(table, chain).map_err(kernel)?;
        }
        if holds(&in_nftables, &ips) {
            continue;
        }
        let in_legacy =
            legacy::listing(family).map(|listing| chains.map(|chain| listing.rules_in(chain)));
        if !in_legacy.is_some_and(|rules| holds(&rules, &ips)) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether a rule looks like one that the reference plugin wrote for this address. Administrators
/// add their own rules to the same chain, but with ports, other addresses, comments or a different
/// verdict.
fn accepts(rule: &RuleHandle, address: &[u8]) -> bool {
    // Skip empty and all-zero values. They come from the verdict, and from the `ct state` match in
    // native nftables rules.
    let values = rule.values.iter();
    let values = values.filter(|value| value.iter().any(|byte| *byte != 0));
    rule.accepts && rule.comment.is_none() && values.eq([address])
}

/// Whether a rule matches an interface name, which nftables pads with zeros.
fn names(rule: &RuleHandle, interface: &str) -> bool {
    let mut values = rule.values.iter();
    values.any(|value| value.split(|byte| *byte == 0).next() == Some(interface.as_bytes()))
}

fn has_jump(rules: &[RuleHandle], chain: &str) -> bool {
    rules.iter().any(|rule| rule.jump.as_deref() == Some(chain))
}
