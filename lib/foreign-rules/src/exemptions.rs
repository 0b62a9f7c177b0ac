//! Finds the rules in the table `nat` of iptables that exempt packets from source NAT.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;
use netlink::Result;
use netlink::nft::IpFamily;
use netlink::raw::{NETLINK_NETFILTER, Socket};

use super::passage::{BaseChain, IPV4, IPV6};
use super::steps::{Field, Header, Rule, Step, Verdict, equalities};
use super::{LegacyTable, nftables};

const TABLE: &str = "nat";
const BASE_CHAIN: &str = "POSTROUTING";

/// A rule that keeps packets from the later NAT rules of its table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exemption {
    /// The variant of iptables that shows the rule.
    pub program: &'static str,
    /// Its chain.
    pub chain: String,
    /// The position in the chain, from 1.
    pub position: usize,
    /// The exempt network; `None` if the rule selects the packets by something else.
    pub destination: Option<IpNetwork>,
}

/// The exemptions in iptables-nft and iptables-legacy that can apply to packets from `sources`.
///
/// # Errors
/// The kernel's error.
pub fn nat_exemptions(sources: IpNetwork) -> Result<Vec<Exemption>> {
    let (family, program) = match sources {
        IpNetwork::V4(_) => (IPV4, "iptables-nft"),
        IpNetwork::V6(_) => (IPV6, "ip6tables-nft"),
    };
    let base = BaseChain {
        family,
        table: TABLE.to_owned(),
        ..BaseChain::default()
    };
    let mut socket = Socket::open(NETLINK_NETFILTER)?;
    let mut found = search(program, sources, |chain| {
        Ok(nftables::rules(&mut socket, &base, chain)?.into())
    })?;
    if let Some(table) = LegacyTable::read(IpFamily::of(sources.ip()), TABLE)? {
        found.extend(search(table.program, sources, |chain| {
            Ok(table.rules(chain))
        })?);
    }
    Ok(found)
}

fn search(
    program: &'static str,
    sources: IpNetwork,
    mut read: impl FnMut(&str) -> Result<Arc<[Rule]>>,
) -> Result<Vec<Exemption>> {
    // The offsets of the addresses in the IP header.
    let (source, destination) = if sources.is_ipv4() { (12, 16) } else { (8, 24) };
    let mut found = Vec::new();
    let mut pending = vec![BASE_CHAIN.to_owned()];
    let mut visited = BTreeSet::new();
    while let Some(chain) = pending.pop() {
        if !visited.insert(chain.clone()) {
            continue;
        }
        for (position, rule) in (1..).zip(read(&chain)?.iter()) {
            if selector(rule, source, sources).is_some_and(|it| !it.may_match(sources)) {
                continue;
            }
            let to = selector(rule, destination, sources);
            let destination = match (rule.last(), to) {
                (Some(Step::Verdict(Verdict::Jump(target) | Verdict::Goto(target))), _) => {
                    pending.push(target.clone());
                    continue;
                }
                (Some(Step::Verdict(Verdict::Accept | Verdict::Return)), to) => match to {
                    Some(Selector::In(network)) => Some(network),
                    // The chains of other programs return for many reasons.
                    _ if chain != BASE_CHAIN || !has_condition(rule) => continue,
                    _ => None,
                },
                (Some(Step::Effect(name)), Some(Selector::NotIn(network)))
                    if ["MASQUERADE", "masq", "SNAT", "nat"].contains(&name.as_str()) =>
                {
                    Some(network)
                }
                _ => continue,
            };
            found.push(Exemption {
                program,
                chain: chain.clone(),
                position,
                destination,
            });
        }
    }
    Ok(found)
}

fn has_condition(rule: &Rule) -> bool {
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
    fn may_match(self, addresses: IpNetwork) -> bool {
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

/// The condition on the address at `offset`, which has the family of `like`. iptables-nft loads only the bytes of a prefix if it can.
fn selector(rule: &Rule, offset: usize, like: IpNetwork) -> Option<Selector> {
    let equality = equalities(rule)
        .find(|it| matches!(it.field, Field::Header(Header::Network, at, _) if *at == offset))?;
    let value = equality.value;
    let prefix = match equality.mask {
        Some(mask) => mask.iter().map(|byte| byte.count_ones() as usize).sum(),
        None => 8 * value.len(),
    };
    let mut bytes = [0; 16];
    bytes.get_mut(..value.len())?.copy_from_slice(value);
    let address = match like {
        IpNetwork::V4(_) => IpAddr::from(*bytes.first_chunk::<4>()?),
        IpNetwork::V6(_) => IpAddr::from(bytes),
    };
    let network = IpNetwork::new(address, prefix.try_into().ok()?).ok()?;
    Some(if equality.is_inverted {
        Selector::NotIn(network)
    } else {
        Selector::In(network)
    })
}
