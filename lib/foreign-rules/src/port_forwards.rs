//! Finds other programs' port forwards: rules that translate the destination of incoming
//! connections.

use std::net::IpAddr;

use netlink::Result;
use netlink::nft::{Handle, IpFamily};
use netlink::raw::ip;

use super::legacy::LegacyTable;
use super::nat::{NatRule, ip_family, reachable_chains};
use super::nftables;
use super::packet_flow::PREROUTING;
use super::steps::{DecodedRule, Field, Header, IpHeader, Step};

/// The iptables target and the nftables expression that redirect to the host itself.
const REDIRECTS: [&str; 2] = ["REDIRECT", "redir"];

/// A DNAT or REDIRECT rule that is reachable from the prerouting hook.
#[derive(Debug)]
pub struct PortForward {
    /// The chain, as `nft` or `iptables-legacy` names it.
    pub chain: String,
    /// `None` if the rule is for both families.
    pub family: Option<IpFamily>,
    /// The destination address, if the rule matches exactly one.
    pub destination: Option<IpAddr>,
    protocol: Option<u8>,
    rule: DecodedRule,
}

/// Finds the port forwards in iptables-legacy, and under the nftables base chains that run after
/// `priority`. Skips tables and chains for whose name `is_skipped` returns true.
///
/// # Errors
/// If the rules cannot be read.
pub fn port_forwards(
    nft: &mut Handle,
    priority: i32,
    is_skipped: impl Fn(&str) -> bool,
) -> Result<Vec<PortForward>> {
    let mut forwards = Vec::new();
    for base in nftables::base_chains(nft.socket())? {
        let is_later_nat = base.is_nat && base.hook == PREROUTING && base.priority > priority;
        if !is_later_nat || is_skipped(&base.table) {
            continue;
        }
        let rules = nftables::all_rules(nft.socket(), base.family, &base.table)?;
        let table = format!("{} {}", nftables::family_name(base.family), base.table);
        for mut forward in below(&base.name, base.family, rules, &is_skipped) {
            forward.chain = format!("{table} {}", forward.chain);
            forwards.push(forward);
        }
    }
    for family in IpFamily::ALL {
        let Some(table) = LegacyTable::read(family, "nat")? else {
            continue;
        };
        let mut rules = Vec::new();
        for (chain, in_chain) in &table.chains {
            rules.extend(in_chain.iter().map(|rule| (chain.clone(), rule.clone())));
        }
        for mut forward in below("PREROUTING", table.family, rules, &is_skipped) {
            forward.chain = format!("{} ({} -t nat)", forward.chain, table.program);
            forwards.push(forward);
        }
    }
    Ok(forwards)
}

/// Finds the port forwards among a table's `rules` that are reachable from the `start` chain.
fn below(
    start: &str,
    family: u8,
    rules: Vec<(String, DecodedRule)>,
    is_skipped: impl Fn(&str) -> bool,
) -> Vec<PortForward> {
    let (summaries, rules): (Vec<_>, Vec<_>) = rules
        .into_iter()
        .filter(|(chain, _)| !is_skipped(chain))
        .map(|(chain, rule)| (NatRule::of(family, chain, &rule), rule))
        .unzip();
    let reachable = reachable_chains(&summaries, start);
    summaries
        .iter()
        .zip(rules)
        .filter(|(summary, rule)| reachable.contains(&*summary.chain) && translates(rule))
        .map(|(summary, rule)| PortForward {
            chain: summary.chain.clone(),
            family: ip_family(family, &rule).or_else(|| target_family(&rule)),
            destination: summary.destination,
            protocol: summary.protocol,
            rule,
        })
        .collect()
}

/// The family of the address that an nftables rule translates to. In an `inet` table, such a rule
/// needs no explicit family match.
fn target_family(rule: &DecodedRule) -> Option<IpFamily> {
    rule.iter().rev().find_map(|step| match step {
        Step::Load(_, Field::Value(bytes)) => ip(bytes).map(IpFamily::of),
        _ => None,
    })
}

fn translates(rule: &DecodedRule) -> bool {
    rule.iter().any(|step| match step {
        Step::Translate(_) => true,
        Step::Effect(name) => REDIRECTS.contains(&name.as_str()),
        _ => false,
    })
}

impl PortForward {
    /// Whether the rule is meant for this port: it either names the port or forwards all ports of
    /// one
    /// address. False if that is uncertain, for example because the rule looks up a named set.
    pub fn is_for(&self, protocol: u8, port: u16) -> bool {
        if self.protocol.is_some_and(|own| own != protocol) {
            return false;
        }
        let is_port = |step: &Step| matches!(step, Step::Load(_, Field::DESTINATION_PORT));
        let Some(load) = self.rule.iter().position(is_port) else {
            return self.destination.is_some();
        };
        let has_known_destination = self.destination.is_some() || !self.reads_destination();
        has_known_destination && passes(&self.rule[load + 1..], port)
    }

    fn reads_destination(&self) -> bool {
        let Some(header) = self.family.map(IpHeader::of) else {
            return false;
        };
        self.rule.iter().any(|step| {
            matches!(step, Step::Load(_, Field::Header(Header::Network, offset, _)) if *offset == header.destination)
        })
    }
}

/// Whether `steps` starts with comparisons and `port` passes all of them. nft may encode a range as
/// two comparisons.
fn passes(steps: &[Step], port: u16) -> bool {
    let port = port.to_be_bytes().to_vec();
    let results: Vec<bool> = steps
        .iter()
        .map_while(|step| match step {
            Step::Compare {
                ranges,
                is_inverted,
                ..
            } => Some(ranges.iter().any(|range| range.contains(&port)) != *is_inverted),
            _ => None,
        })
        .collect();
    !results.is_empty() && !results.contains(&false)
}
