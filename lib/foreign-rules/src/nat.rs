//! Reads the destination NAT rules of other programs, such as kube-proxy.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};

use netlink::Result;
use netlink::netfilter::{NFPROTO_INET, NFPROTO_IPV4, NFPROTO_IPV6};
use netlink::nft::{Handle, IpFamily, Table};
use netlink::raw::ip;

use super::nftables;
use super::steps::{DecodedRule, Field, Header, IpHeader, Step, Verdict, equalities};

/// The parts of a rule that decide where NAT sends a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NatRule {
    pub chain: String,
    /// Comment; empty if the rule has none.
    pub comment: String,
    /// The destination address, if the rule matches exactly one.
    pub destination: Option<IpAddr>,
    /// The protocol that the rule requires (`IPPROTO_…`).
    pub protocol: Option<u8>,
    /// The destination port that the rule requires.
    pub port: Option<u16>,
    /// Whether the rule matches on the source address or the input interface.
    pub depends_on_source: bool,
    /// The chains that the rule may jump or go to.
    pub targets: Vec<String>,
    /// The destinations to which a packet may be translated.
    pub translations: Vec<SocketAddr>,
}

/// Reads the rules of an nftables table in the `ip` or `ip6` family; empty if the table does not
/// exist. Equivalent to `nft list table`.
pub fn nat_rules(nft: &mut Handle, table: Table) -> Result<Vec<NatRule>> {
    let family = table.family.number();
    let rules = nftables::all_rules(nft.socket(), family, table.name)?;
    let summary = |(chain, rule): (String, DecodedRule)| NatRule::of(family, chain, &rule);
    Ok(rules.into_iter().map(summary).collect())
}

/// Returns the chains that a packet can reach from `start`, including `start` itself. All `rules`
/// must come from the same table.
pub fn reachable_chains<'a>(rules: &'a [NatRule], start: &'a str) -> HashSet<&'a str> {
    let mut targets: HashMap<&str, Vec<&str>> = HashMap::new();
    for rule in rules {
        let of_chain = targets.entry(&rule.chain).or_default();
        of_chain.extend(rule.targets.iter().map(String::as_str));
    }
    let mut reached = HashSet::new();
    let mut pending = vec![start];
    while let Some(chain) = pending.pop() {
        reached.insert(chain);
        pending.extend(targets.remove(chain).unwrap_or_default());
    }
    reached
}

impl NatRule {
    /// Summarises a rule of `chain` in a table of `family` (`NFPROTO_…`).
    pub(crate) fn of(family: u8, chain: String, rule: &DecodedRule) -> Self {
        let header = ip_family(family, rule).map_or(IpHeader::IPV4, IpHeader::of);
        // A rule can read the protocol from the packet's metadata or from the IP header.
        let protocol_in_header = Field::Header(Header::Network, header.protocol, 1);
        let protocol = required_value(rule, &Field::Protocol)
            .or_else(|| required_value(rule, &protocol_in_header));
        let port = match required_value(rule, &Field::DESTINATION_PORT) {
            Some(&[high, low]) => Some(u16::from_be_bytes([high, low])),
            _ => None,
        };
        let mut summary = Self {
            chain,
            destination: required_value(rule, &header.destination_field()).and_then(ip),
            protocol: protocol.and_then(|value| value.first().copied()),
            port,
            ..Self::default()
        };
        for step in rule {
            match step {
                Step::Comment(text) => summary.comment.clone_from(text),
                Step::Load(
                    _,
                    Field::InputIndex | Field::InputName | Field::Origin | Field::Port,
                ) => {
                    summary.depends_on_source = true;
                }
                Step::Load(_, Field::Header(Header::Network, offset, _))
                    if *offset == header.source =>
                {
                    summary.depends_on_source = true;
                }
                Step::Verdict(verdict) => summary.add_target(verdict),
                Step::Dispatch(_, elements) => {
                    for (_, verdict) in elements {
                        summary.add_target(verdict);
                    }
                }
                Step::Translate(destinations) => summary.translations.extend(destinations),
                _ => {}
            }
        }
        summary
    }

    /// Records the verdict's target chain, if it has one.
    fn add_target(&mut self, verdict: &Verdict) {
        if let Verdict::Jump(chain) | Verdict::Goto(chain) = verdict {
            self.targets.push(chain.clone());
        }
    }
}

/// The address family of a rule in a table of `family` (`NFPROTO_…`); `None` for both.
pub(super) fn ip_family(family: u8, rule: &DecodedRule) -> Option<IpFamily> {
    let number = match family {
        NFPROTO_INET => *required_value(rule, &Field::Family)?.first()?,
        other => other,
    };
    match number {
        NFPROTO_IPV4 => Some(IpFamily::Ipv4),
        NFPROTO_IPV6 => Some(IpFamily::Ipv6),
        _ => None,
    }
}

/// The value that a rule requires of a field, if it compares the whole field with a single value.
fn required_value<'a>(rule: &'a DecodedRule, field: &Field) -> Option<&'a [u8]> {
    let found = equalities(rule)
        .find(|equality| equality.field == field && equality.is_exact() && !equality.is_inverted);
    found.map(|equality| equality.value)
}
