//! Finds the rules in the iptables `nat` table that exempt packets from source NAT.
//!
//! `heddle doctor` reports such rules. The search doesn't evaluate them fully: it only looks at the
//! conditions on the source and destination addresses, and at the last step (the verdict or
//! target).

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;
use netlink::Result;
use netlink::netfilter::{NFPROTO_IPV4, NFPROTO_IPV6};
use netlink::nft::IpFamily;
use netlink::raw::{NETLINK_NETFILTER, Socket};

use super::packet_flow::BaseChain;
use super::steps::{DecodedRule, Field, Header, IpHeader, Step, Verdict, equalities};
use super::{LegacyTable, nftables};

const TABLE: &str = "nat";
const BASE_CHAIN: &str = "POSTROUTING";
/// The iptables targets and nftables expressions that do source NAT.
const SOURCE_NAT: [&str; 4] = ["MASQUERADE", "masq", "SNAT", "nat"];

/// A rule that makes packets skip the rest of the table's NAT rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exemption {
    /// The variant of iptables that shows the rule.
    pub program: &'static str,
    pub chain: String,
    /// The rule's position in the chain, starting at 1.
    pub position: usize,
    /// The exempt destination network; `None` if the rule matches on something else.
    pub destination: Option<IpNetwork>,
}

/// The exemptions in iptables-nft and iptables-legacy that can apply to packets from `sources`.
pub fn nat_exemptions(sources: IpNetwork) -> Result<Vec<Exemption>> {
    let family = IpFamily::of(sources.ip());
    let program = family.choose("iptables-nft", "ip6tables-nft");
    let base = BaseChain {
        family: family.choose(NFPROTO_IPV4, NFPROTO_IPV6),
        table: TABLE.to_owned(),
        ..BaseChain::default()
    };
    let mut socket = Socket::open(NETLINK_NETFILTER)?;
    let mut found = search(program, sources, |chain| {
        Ok(nftables::rules(&mut socket, &base, chain)?.into())
    })?;
    if let Some(table) = LegacyTable::read(family, TABLE)? {
        let of_legacy = search(table.program, sources, |chain| Ok(table.rules(chain)))?;
        found.extend(of_legacy);
    }
    Ok(found)
}

/// The exemptions in all chains of one table that packets from `sources` can reach. `read` returns
/// the rules of a chain.
fn search(
    program: &'static str,
    sources: IpNetwork,
    mut read: impl FnMut(&str) -> Result<Arc<[DecodedRule]>>,
) -> Result<Vec<Exemption>> {
    let family = IpFamily::of(sources.ip());
    let header = IpHeader::of(family);
    let mut found = Vec::new();
    let mut pending = vec![BASE_CHAIN.to_owned()];
    let mut visited = BTreeSet::new();
    while let Some(chain) = pending.pop() {
        let is_new = visited.insert(chain.clone());
        if !is_new {
            continue;
        }
        let rules = read(&chain)?;
        for (position, rule) in (1..).zip(rules.iter()) {
            let by_source = selector(rule, header.source, family);
            if by_source.is_some_and(|selector| !selector.may_match(sources)) {
                continue;
            }
            let exemption = |destination| Exemption {
                program,
                chain: chain.clone(),
                position,
                destination,
            };
            let by_destination = selector(rule, header.destination, family);
            match rule.last() {
                Some(Step::Verdict(Verdict::Jump(target) | Verdict::Goto(target))) => {
                    pending.push(target.clone());
                }
                Some(Step::Verdict(Verdict::Accept | Verdict::Return)) => {
                    if let Some(Selector::In(network)) = by_destination {
                        found.push(exemption(Some(network)));
                    } else if chain == BASE_CHAIN && has_condition(rule) {
                        // Only count this in the base chain: other programs' chains return for many
                        // reasons.
                        found.push(exemption(None));
                    }
                }
                // Source NAT for every destination except one network exempts that network.
                Some(Step::Effect(name)) if SOURCE_NAT.contains(&name.as_str()) => {
                    if let Some(Selector::NotIn(network)) = by_destination {
                        found.push(exemption(Some(network)));
                    }
                }
                _ => {}
            }
        }
    }
    Ok(found)
}

/// Whether a rule has more than a comment, a counter and a verdict.
fn has_condition(rule: &DecodedRule) -> bool {
    rule.iter()
        .any(|step| !matches!(step, Step::Comment(_) | Step::Counter | Step::Verdict(_)))
}

/// A condition on one address of the packet.
#[derive(Clone, Copy, Debug)]
enum Selector {
    In(IpNetwork),
    NotIn(IpNetwork),
}

impl Selector {
    /// Whether the condition holds for at least one of these addresses.
    fn may_match(self, addresses: IpNetwork) -> bool {
        // Two networks overlap only if one contains the other. `NotIn` fails only if its network
        // covers all of `addresses`.
        match self {
            Self::In(network) => {
                network.contains(addresses.ip()) || addresses.contains(network.ip())
            }
            Self::NotIn(network) => {
                network.prefix() > addresses.prefix() || !network.contains(addresses.ip())
            }
        }
    }
}

/// The rule's condition on the address at `offset` in the IP header; `None` if it has none that
/// describes a network.
fn selector(rule: &DecodedRule, offset: usize, family: IpFamily) -> Option<Selector> {
    let is_address = |field: &Field| matches!(field, Field::Header(Header::Network, start, _) if *start == offset);
    let equality = equalities(rule).find(|equality| is_address(equality.field))?;
    // Where possible, iptables-nft loads just the prefix bytes and omits the mask.
    let value = equality.value;
    let prefix: usize = match equality.mask {
        Some(mask) => mask.iter().map(|byte| byte.count_ones() as usize).sum(),
        None => 8 * value.len(),
    };
    let mut octets = [0; 16];
    octets.get_mut(..value.len())?.copy_from_slice(value);
    let address = match family {
        IpFamily::Ipv4 => IpAddr::from(*octets.first_chunk::<4>()?),
        IpFamily::Ipv6 => IpAddr::from(octets),
    };
    // A comparison wider than an address doesn't describe a network.
    let network = IpNetwork::new(address, prefix.try_into().ok()?).ok()?;
    Some(if equality.is_inverted {
        Selector::NotIn(network)
    } else {
        Selector::In(network)
    })
}
