//! Finds the chains that drop or reject the first packet of a connection, without sending the
//! packet.
//!
//! Only some of the packet's properties are known, so a rule matches either definitely
//! (`Truth::Always`) or just possibly. Only definite refusals are reported.

use std::collections::HashMap;

use netlink::Result;
use netlink::nft::{Family, Handle, IpFamily};

use super::bits::Truth;
use super::evaluate::{ChainReader, MAX_DEPTH};
use super::first_packet::FirstPacket;
use super::nftables;
use super::packet_flow::{BaseChain, FORWARD, INPUT, PREROUTING};
use super::steps::Verdict;

/// A base chain that drops or rejects a packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusingChain {
    pub family: Family,
    pub table: String,
    pub name: String,
    pub refusal: ChainRefusal,
}

/// Why a chain drops or rejects a packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChainRefusal {
    /// The rule that refuses the packet; `None` if the chain's policy does.
    pub rule: Option<RulePosition>,
    /// Whether an earlier rule, whose conditions cannot be evaluated, may accept the packet.
    pub has_exceptions: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RulePosition {
    pub chain: String,
    /// The rule's position in the chain, starting at 1.
    pub number: usize,
}

/// The hooks that pod traffic passes before it leaves the node or reaches a local process.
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

/// Finds the nftables base chains at `hook` that refuse the packet, ignoring tables whose names
/// start with `own_prefix`. Only `inet` tables and tables of the packet's own family see it.
pub fn refusing_chains(
    nft: &mut Handle,
    hook: FilterHook,
    packet: &FirstPacket,
    own_prefix: &str,
) -> Result<Vec<RefusingChain>> {
    let socket = nft.socket();
    let mut chains = nftables::base_chains(socket)?;
    chains.retain(|base| {
        base.hook == hook.number() && !base.is_nat && !base.table.starts_with(own_prefix)
    });
    let own_family = IpFamily::of(packet.source).choose(Family::Ipv4, Family::Ipv6);
    let mut found = Vec::new();
    for family in [own_family, Family::Inet] {
        for base in chains.iter().filter(|base| base.family == family.number()) {
            let mut read = |chain: &str| Ok(nftables::rules(socket, base, chain)?.into());
            if let Some(refusal) = ChainRefusal::find(base, packet, &mut read)? {
                found.push(RefusingChain {
                    family,
                    table: base.table.clone(),
                    name: base.name.clone(),
                    refusal,
                });
            }
        }
    }
    Ok(found)
}

impl ChainRefusal {
    /// Follows the packet through the `base` chain. Returns `None` unless the policy or a
    /// definitely matching rule refuses it.
    pub(super) fn find(
        base: &BaseChain,
        packet: &FirstPacket,
        read: ChainReader<'_>,
    ) -> Result<Option<Self>> {
        let mut walk = Walk {
            packet,
            read,
            visited: HashMap::new(),
            depth: 0,
        };
        let WalkOutcome { end, may_accept } = walk.visit_chain(&base.name)?;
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

/// One pass of a packet through a base chain and the chains that it calls.
struct Walk<'a> {
    packet: &'a FirstPacket,
    read: ChainReader<'a>,
    /// Each chain is evaluated only once, which bounds the work by the number of rules.
    visited: HashMap<String, WalkOutcome>,
    /// The current jump depth.
    depth: usize,
}

/// What a chain does with the packet.
#[derive(Clone, Debug)]
struct WalkOutcome {
    end: End,
    /// Whether a rule that we can't evaluate may accept the packet before it reaches `end`.
    may_accept: bool,
}

/// What a chain does with the packet, assuming that none of the uncertain rules match.
#[derive(Clone, Debug, PartialEq, Eq)]
enum End {
    Accepted,
    /// This rule drops or rejects the packet.
    Refused(RulePosition),
    /// The calling chain continues, or the policy applies.
    Continues,
}

impl From<End> for WalkOutcome {
    fn from(end: End) -> Self {
        Self {
            end,
            may_accept: false,
        }
    }
}

impl Walk<'_> {
    /// Evaluates a chain, or returns its cached outcome.
    fn visit_chain(&mut self, name: &str) -> Result<WalkOutcome> {
        if let Some(outcome) = self.visited.get(name) {
            return Ok(outcome.clone());
        }
        // We don't follow deeper chains, so assume that they might accept the packet.
        if self.depth > MAX_DEPTH {
            return Ok(WalkOutcome {
                end: End::Continues,
                may_accept: true,
            });
        }
        // Insert a placeholder first, so that a jump loop terminates.
        self.visited.insert(name.to_owned(), End::Continues.into());
        self.depth += 1;
        let outcome = self.evaluate_rules(name)?;
        self.depth -= 1;
        self.visited.insert(name.to_owned(), outcome.clone());
        Ok(outcome)
    }

    /// Evaluates a chain's rules in order, until one definitely decides the packet's fate or leaves
    /// the chain.
    fn evaluate_rules(&mut self, chain: &str) -> Result<WalkOutcome> {
        let packet = self.packet;
        let rules = (self.read)(chain)?;
        // Whether an earlier rule may have accepted the packet, or may have left the chain.
        let mut may_accept = false;
        let mut may_have_left = false;
        for (number, rule) in (1..).zip(rules.iter()) {
            for (truth, verdict) in packet.verdicts(rule) {
                let outcome = match verdict {
                    Verdict::Continue => continue,
                    Verdict::Accept => WalkOutcome::from(End::Accepted),
                    Verdict::Refuse => WalkOutcome::from(End::Refused(RulePosition {
                        chain: chain.to_owned(),
                        number,
                    })),
                    Verdict::Return => WalkOutcome::from(End::Continues),
                    Verdict::Jump(target) | Verdict::Goto(target) => self.visit_chain(target)?,
                };
                may_accept |= outcome.may_accept || outcome.end == End::Accepted;
                let is_final = outcome.end != End::Continues;
                let leaves_chain = matches!(verdict, Verdict::Return | Verdict::Goto(_));
                if truth == Truth::Always && (leaves_chain || is_final) {
                    // A packet that has left the chain earlier escapes this verdict, and may be
                    // accepted elsewhere.
                    let may_escape = may_have_left && is_final;
                    return Ok(WalkOutcome {
                        end: outcome.end,
                        may_accept: may_accept || may_escape,
                    });
                }
                may_have_left |= leaves_chain;
            }
        }
        Ok(WalkOutcome {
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

    /// The chain that refuses the packet in a table with the base chain `a`, and whether there are
    /// exceptions.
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
        let refusal = ChainRefusal::find(&base, &packet, &mut read).unwrap()?;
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
