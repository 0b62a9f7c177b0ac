//! Finds the chains that drop or reject the first packet of a connection, without sending the packet.

use std::collections::HashMap;

use netlink::Result;
use netlink::nft::{Family, Handle, IpFamily};

use super::bits::Truth;
use super::evaluate::{MAX_DEPTH, Reader};
use super::first_packet::FirstPacket;
use super::nftables;
use super::passage::{BaseChain, FORWARD, INPUT, PREROUTING};
use super::steps::Verdict;

/// A base chain that drops or rejects a packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusingChain {
    /// Family of the table.
    pub family: Family,
    /// Name of the table.
    pub table: String,
    /// Name of the chain.
    pub name: String,
    /// Why the chain refuses the packet.
    pub refusal: Refusal,
}

/// Why a chain drops or rejects a packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The refusing rule; `None` for the policy.
    pub rule: Option<RulePosition>,
    /// Whether an earlier rule, whose conditions cannot be evaluated, may accept the packet.
    pub has_exceptions: bool,
}

/// Where a rule is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RulePosition {
    /// Name of its chain.
    pub chain: String,
    /// The position in the chain, from 1.
    pub number: usize,
}

/// The hooks that packets of pods pass before they leave the node or reach a process on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FilterHook {
    /// All received packets.
    Prerouting,
    /// Packets for the node itself, including VXLAN packets.
    Input,
    /// Forwarded packets.
    Forward,
}

impl FilterHook {
    pub(super) fn number(self) -> u32 {
        match self {
            Self::Prerouting => PREROUTING,
            Self::Input => INPUT,
            Self::Forward => FORWARD,
        }
    }
}

/// The base chains of nftables at a hook that refuse the packet, except in tables whose names start with `own_prefix`.
///
/// # Errors
/// The kernel's error.
pub fn refusing_chains(
    nft: &mut Handle,
    hook: FilterHook,
    packet: &FirstPacket,
    own_prefix: &str,
) -> Result<Vec<RefusingChain>> {
    let socket = nft.socket();
    let mut chains = nftables::base_chains(socket)?;
    chains.retain(|base| base.hook == hook.number() && !base.table.starts_with(own_prefix));
    let own_family = IpFamily::of(packet.source).choose(Family::Ipv4, Family::Ipv6);
    let mut found = Vec::new();
    for family in [own_family, Family::Inet] {
        for base in chains.iter().filter(|base| base.family == family.number()) {
            let mut read = |chain: &str| Ok(nftables::rules(socket, base, chain)?.into());
            let refusal = Refusal::find(base, packet, &mut read)?;
            found.extend(refusal.map(|refusal| RefusingChain {
                family,
                table: base.table.clone(),
                name: base.name.clone(),
                refusal,
            }));
        }
    }
    Ok(found)
}

impl Refusal {
    pub(super) fn find(
        base: &BaseChain,
        packet: &FirstPacket,
        read: Reader<'_>,
    ) -> Result<Option<Self>> {
        let mut walk = Walk {
            packet,
            read,
            visited: HashMap::new(),
            depth: 0,
        };
        let Outcome { end, may_accept } = walk.chain(&base.name)?;
        let rule = match end {
            End::Refused(rule) => Some(rule),
            End::Continues if base.drops => None,
            End::Continues | End::Accepted => return Ok(None),
        };
        Ok(Some(Self {
            rule,
            has_exceptions: may_accept,
        }))
    }
}

struct Walk<'a> {
    packet: &'a FirstPacket,
    read: Reader<'a>,
    /// Each chain is evaluated once, so that the effort is bounded by the number of rules.
    visited: HashMap<String, Outcome>,
    depth: usize,
}

#[derive(Clone, Debug)]
struct Outcome {
    end: End,
    /// Whether a rule with an unknown result may accept the packet before that end.
    may_accept: bool,
}

/// What a chain does with the packet, if no rule with an unknown result matches.
#[derive(Clone, Debug, PartialEq, Eq)]
enum End {
    Accepted,
    /// By this rule.
    Refused(RulePosition),
    /// The calling chain continues, or the policy applies.
    Continues,
}

impl From<End> for Outcome {
    fn from(end: End) -> Self {
        Self {
            end,
            may_accept: false,
        }
    }
}

impl Walk<'_> {
    fn chain(&mut self, name: &str) -> Result<Outcome> {
        if let Some(outcome) = self.visited.get(name) {
            return Ok(outcome.clone());
        }
        if self.depth > MAX_DEPTH {
            return Ok(Outcome {
                end: End::Continues,
                may_accept: true,
            });
        }
        self.visited.insert(name.to_owned(), End::Continues.into());
        self.depth += 1;
        let outcome = self.rules(name)?;
        self.depth -= 1;
        self.visited.insert(name.to_owned(), outcome.clone());
        Ok(outcome)
    }

    fn rules(&mut self, chain: &str) -> Result<Outcome> {
        let (packet, rules) = (self.packet, (self.read)(chain)?);
        let (mut may_accept, mut may_return) = (false, false);
        let verdicts = (1..).zip(rules.iter()).flat_map(|(number, rule)| {
            let verdicts = packet.verdicts(rule).into_iter();
            verdicts.map(move |(truth, verdict)| (number, truth, verdict))
        });
        for (number, truth, verdict) in verdicts {
            let outcome = match verdict {
                Verdict::Continue => continue,
                Verdict::Accept => End::Accepted.into(),
                Verdict::Refuse => End::Refused(RulePosition {
                    chain: chain.to_owned(),
                    number,
                })
                .into(),
                Verdict::Return => End::Continues.into(),
                Verdict::Jump(target) | Verdict::Goto(target) => self.chain(target)?,
            };
            may_accept |= outcome.may_accept || outcome.end == End::Accepted;
            let is_final = outcome.end != End::Continues;
            let leaves = matches!(verdict, Verdict::Return | Verdict::Goto(_));
            if truth == Truth::Always && (leaves || is_final) {
                return Ok(Outcome {
                    end: outcome.end,
                    may_accept: may_accept || (may_return && is_final),
                });
            }
            may_return |= leaves;
        }
        Ok(Outcome {
            end: End::Continues,
            may_accept,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Truth::{Always as Yes, Constant as Maybe, Never as No};
    use super::Verdict::{Accept, Goto, Jump, Refuse, Return};
    use super::*;
    use crate::TCP;
    use crate::steps::Step;

    /// The chain that refuses the packet in a table with the base chain `a`, and whether there are exceptions.
    fn result(policy: &Verdict, all: &[(&str, Truth, Verdict)]) -> Option<(String, bool)> {
        let base = BaseChain {
            name: "a".into(),
            drops: *policy == Refuse,
            ..BaseChain::default()
        };
        let packet = FirstPacket {
            source: [10, 32, 2, 2].into(),
            destination: [10, 32, 1, 2].into(),
            input: None,
            output: None,
            protocol: TCP,
            port: None,
        };
        let mut read = |name: &str| {
            let rules = all.iter().filter(|(chain, ..)| *chain == name);
            Ok(rules
                .map(|(_, truth, verdict)| {
                    vec![Step::Condition(*truth), Step::Verdict(verdict.clone())]
                })
                .collect())
        };
        let refusal = Refusal::find(&base, &packet, &mut read).unwrap()?;
        Some((
            refusal.rule.map(|rule| rule.chain).unwrap_or_default(),
            refusal.has_exceptions,
        ))
    }

    #[test]
    fn chains_that_refuse_the_packet_are_found() {
        let certain = |chain: &str| Some((chain.to_owned(), false));
        let uncertain = |chain: &str| Some((chain.to_owned(), true));
        let jump = |chain, matches| (chain, matches, Jump("b".into()));
        let refuse = |chain| (chain, Yes, Refuse);
        for (policy, rules, expected) in [
            (Accept, vec![("a", No, Refuse)], None),
            (Refuse, vec![("a", No, Accept)], certain("")),
            (Accept, vec![jump("a", Yes), refuse("b")], certain("b")),
            (Accept, vec![jump("a", Maybe), refuse("b")], None),
            (
                Refuse,
                vec![jump("a", Yes), ("b", Maybe, Accept)],
                uncertain(""),
            ),
            (Refuse, vec![("a", Yes, Accept), refuse("a")], None),
            (
                Accept,
                vec![("a", Maybe, Return), refuse("a")],
                uncertain("a"),
            ),
            (
                Accept,
                vec![("a", Yes, Goto("b".into())), refuse("a")],
                None,
            ),
            // The kernel rejects loops. The evaluation must end anyway.
            (Refuse, vec![jump("a", Yes), jump("b", Yes)], certain("")),
        ] {
            assert_eq!(result(&policy, &rules), expected, "{rules:?}");
        }
    }

    /// An unbounded recursion would overflow the stack.
    #[test]
    fn chains_below_the_maximum_depth_may_accept() {
        let names: Vec<String> = (0..1000).map(|depth| format!("a{depth}")).collect();
        let callers = std::iter::once("a").chain(names.iter().map(String::as_str));
        let jumps = callers.zip(&names);
        let rules: Vec<_> = jumps
            .map(|(chain, target)| (chain, Yes, Jump(target.clone())))
            .collect();
        assert_eq!(result(&Refuse, &rules), Some((String::new(), true)));
    }
}
