//! The destination NAT of other programs, such as kube-proxy.

use std::net::{IpAddr, SocketAddr};

use netlink::Result;
use netlink::nft::{Handle, Table};
use netlink::raw::ip;

use super::nftables;
use super::passage::IPV6;
use super::steps::{Field, Header, Rule, Step, Verdict, equalities};

/// The parts of a rule that decide where a connection is translated to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NatRule {
    /// Name of its chain.
    pub chain: String,
    /// Comment; empty if the rule has none.
    pub comment: String,
    /// The destination address that the rule requires, if that is a single one.
    pub destination: Option<IpAddr>,
    /// The protocol that the rule requires (`IPPROTO_…`).
    pub protocol: Option<u8>,
    /// The destination port that the rule requires.
    pub port: Option<u16>,
    /// Whether the rule has a condition for the source address or the input interface.
    pub depends_on_source: bool,
    /// The chains in which a packet may continue.
    pub targets: Vec<String>,
    /// The destinations to which a packet may be translated.
    pub translations: Vec<SocketAddr>,
}

/// The rules of a table of nftables in the family `ip` or `ip6`; empty if the table does not exist. Equals `nft list table`.
///
/// # Errors
/// The kernel's error.
pub fn nat_rules(nft: &mut Handle, table: Table) -> Result<Vec<NatRule>> {
    let family = table.family.number();
    let rules = nftables::all_rules(nft.socket(), family, table.name)?;
    let summary = |(chain, rule): (String, Rule)| NatRule::of(family, chain, &rule);
    Ok(rules.into_iter().map(summary).collect())
}

impl NatRule {
    pub(crate) fn of(family: u8, chain: String, rule: &Rule) -> Self {
        // Offsets in the IP header, and the length of an address.
        let [protocol, source, destination, length] = if family == IPV6 {
            [6, 8, 24, 16]
        } else {
            [9, 12, 16, 4]
        };
        let required = |field: Field| {
            let mut all = equalities(rule);
            let found = all.find(|it| *it.field == field && it.is_exact() && !it.is_inverted);
            found.map(|equality| equality.value)
        };
        let mut summary = Self {
            chain,
            destination: required(Field::Header(Header::Network, destination, length)).and_then(ip),
            protocol: required(Field::Protocol)
                .or_else(|| required(Field::Header(Header::Network, protocol, 1)))
                .and_then(|value| value.first().copied()),
            port: required(Field::Header(Header::Transport, 2, 2))
                .and_then(|value| value.try_into().ok().map(u16::from_be_bytes)),
            ..Self::default()
        };
        for step in rule {
            match step {
                Step::Comment(text) => summary.comment.clone_from(text),
                Step::Load(_, Field::InputIndex | Field::InputName | Field::Origin) => {
                    summary.depends_on_source = true;
                }
                Step::Load(_, Field::Header(Header::Network, offset, _)) if *offset == source => {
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

    fn add_target(&mut self, verdict: &Verdict) {
        if let Verdict::Jump(chain) | Verdict::Goto(chain) = verdict {
            self.targets.push(chain.clone());
        }
    }
}
