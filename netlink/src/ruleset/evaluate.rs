//! Follows all ways that the packets of a passage can take through a chain.

use std::collections::HashMap;
use std::sync::Arc;

use super::bits::{Byte, Truth, is_in, uncertainty};
use super::passage::{BaseChain, Passage, View};
use super::steps::{Field, Header, Register, Rule, Step, Verdict};
use super::{Need, PacketRule};
use crate::error::Result;

/// The size of all registers: `NFT_REG32_NUM` words.
pub(super) const REGISTERS: usize = 80;
/// The chains of the CNI plugins `firewall`. They have rules for each address, whose counters nobody has asked for.
const CNI_CHAINS: [&str; 2] = ["CNI-FORWARD", "HEDDLE-FORWARD"];
/// The kernel allows 16 nested jumps in nftables, and any number in iptables-legacy.
const MAX_DEPTH: usize = 64;

/// Returns the rules of a chain in the same table.
type Reader<'a> = &'a mut dyn FnMut(&str) -> Result<Arc<[Rule]>>;

pub(super) struct Evaluation<'a> {
    view: View<'a>,
    read: Reader<'a>,
    /// Each chain is evaluated once, so that the effort is bounded by the number of rules.
    visited: HashMap<String, Outcome>,
    depth: usize,
}

#[derive(Clone, Debug)]
enum Outcome {
    /// No packet gets further.
    Ends,
    /// Packets may return to the calling chain.
    Returns,
    Found(PacketRule),
}

impl Evaluation<'_> {
    pub fn run(
        base: &BaseChain,
        passage: &Passage<'_>,
        read: Reader<'_>,
    ) -> Result<Option<PacketRule>> {
        for view in passage.views(base) {
            let mut evaluation = Evaluation {
                view,
                read,
                visited: HashMap::new(),
                depth: 0,
            };
            if let Outcome::Found(rule) = evaluation.chain(&base.name)? {
                return Ok(Some(rule));
            }
        }
        Ok(None)
    }

    fn chain(&mut self, name: &str) -> Result<Outcome> {
        if let Some(outcome) = self.visited.get(name) {
            return Ok(outcome.clone());
        }
        self.depth += 1;
        let outcome = self.rules(name)?;
        self.depth -= 1;
        self.visited.insert(name.to_owned(), outcome.clone());
        Ok(outcome)
    }

    fn rules(&mut self, chain: &str) -> Result<Outcome> {
        let mut may_return = false;
        let rules = (self.read)(chain)?;
        for (position, rule) in (1..).zip(rules.iter()) {
            let verdicts = match verdicts(&self.view, rule, chain) {
                Ok(_) if self.depth > MAX_DEPTH => Err(Need::Effect("jump".into())),
                verdicts => verdicts,
            };
            let verdicts = match verdicts {
                Ok(verdicts) => verdicts,
                Err(need) => {
                    let chain = chain.to_owned();
                    return Ok(Outcome::Found(PacketRule {
                        chain,
                        position,
                        need,
                    }));
                }
            };
            for (truth, verdict) in verdicts {
                let outcome = match verdict {
                    Verdict::Continue => continue,
                    Verdict::Accept | Verdict::Refuse => Outcome::Ends,
                    Verdict::Return => Outcome::Returns,
                    Verdict::Goto(target) => self.chain(target)?,
                    Verdict::Jump(target) => match self.chain(target)? {
                        Outcome::Returns => continue,
                        outcome => outcome,
                    },
                };
                match outcome {
                    Outcome::Found(_) => return Ok(outcome),
                    Outcome::Returns => may_return = true,
                    Outcome::Ends => {}
                }
                if truth == Truth::Always {
                    return Ok(if may_return {
                        Outcome::Returns
                    } else {
                        Outcome::Ends
                    });
                }
            }
        }
        Ok(Outcome::Returns)
    }
}

/// The verdicts that a rule can have, or why it must see each packet.
fn verdicts<'a>(
    view: &View<'_>,
    rule: &'a Rule,
    chain: &str,
) -> std::result::Result<Vec<(Truth, &'a Verdict)>, Need> {
    let mut registers = Registers([Byte::default(); REGISTERS]);
    let mut truth = Truth::Always;
    let mut verdicts = Vec::new();
    let (mut has_statement, mut has_counter) = (false, false);
    for (position, step) in rule.iter().enumerate() {
        match step {
            Step::Load(to, field) => registers.write(*to, &view.load(field)),
            Step::Mask {
                from,
                to,
                mask,
                xor,
            } => {
                let bytes = registers.read(*from).iter().zip(mask).zip(xor);
                let bytes: Vec<Byte> = bytes
                    .map(|((byte, mask), xor)| byte.masked(*mask, *xor))
                    .collect();
                registers.write(*to, &bytes);
            }
            Step::Derive { from, to } => {
                let is_varying = uncertainty(registers.read(*from)) == Truth::Varying;
                let field = if is_varying {
                    Field::Varying
                } else {
                    Field::Constant
                };
                registers.write(*to, &view.load(&field));
            }
            Step::Compare {
                register,
                ranges,
                is_inverted,
            } => {
                truth =
                    truth.max(is_in(registers.read(*register), ranges).inverted_if(*is_inverted));
            }
            Step::Test(register) => truth = truth.max(uncertainty(registers.read(*register))),
            Step::Condition(condition) => truth = truth.max(*condition),
            Step::Assign(register) => {
                let value =
                    register.map_or(Truth::Always, |from| uncertainty(registers.read(from)));
                if truth.max(value) == Truth::Varying {
                    return Err(Need::Condition);
                }
                has_statement = true;
            }
            Step::Counter => has_counter = true,
            // If this rule logs one packet, it refuses all of them.
            Step::Log if matches!(rule[position..], [_, Step::Verdict(Verdict::Refuse)]) => {}
            Step::Log => return Err(Need::Effect("log".into())),
            Step::Effect(name) => return Err(Need::Effect(name.clone())),
            Step::Verdict(verdict) => {
                has_statement = true;
                verdicts.push((truth, verdict));
            }
            Step::Dispatch(register, elements) => {
                has_statement = true;
                let key = registers.read(*register);
                verdicts.extend(elements.iter().map(|(element, verdict)| {
                    let is_element = match element {
                        Some(element) => is_in(key, &[element.clone()..=element.clone()]),
                        None => uncertainty(key),
                    };
                    (truth.max(is_element), verdict)
                }));
            }
        }
        if truth == Truth::Never {
            // A counter before the condition has seen the packet.
            return if has_counter {
                Err(Need::Counter)
            } else {
                Ok(Vec::new())
            };
        }
    }
    verdicts.retain(|(truth, _)| *truth != Truth::Never);
    if verdicts.iter().any(|(truth, _)| *truth == Truth::Varying) {
        return Err(Need::Condition);
    }
    // Each rule of iptables has a counter. It is taken for the rule's purpose if there is no other, or if the rule is for one address.
    let ends_here = matches!(verdicts[..], [(_, Verdict::Accept | Verdict::Return)]);
    if !has_statement
        || (has_counter && ends_here && !CNI_CHAINS.contains(&chain) && selects_one_address(rule))
    {
        return Err(Need::Counter);
    }
    Ok(verdicts)
}

fn selects_one_address(rule: &Rule) -> bool {
    let changes_nothing = |step: &&Step| matches!(step, Step::Mask { mask, .. } if mask.iter().all(|byte| *byte == 0xff));
    let steps: Vec<&Step> = rule.iter().filter(|step| !changes_nothing(step)).collect();
    steps.windows(2).any(|pair| {
        matches!(
            pair,
            [
                Step::Load(
                    _,
                    Field::Header(Header::Network, 12 | 16, 4)
                        | Field::Header(Header::Network, 8 | 24, 16)
                ),
                Step::Compare {
                    is_inverted: false,
                    ..
                }
            ]
        )
    })
}

struct Registers([Byte; REGISTERS]);

impl Registers {
    /// The register and all that follow it, because a key can span several.
    fn read(&self, register: Register) -> &[Byte] {
        self.0.get(register..).unwrap_or_default()
    }

    /// Also clears what follows, which belongs to an earlier value: the parts of a key are loaded in order.
    fn write(&mut self, register: Register, bytes: &[Byte]) {
        let bytes = bytes
            .iter()
            .copied()
            .chain(std::iter::repeat(Byte::default()));
        for (target, byte) in self.0.iter_mut().skip(register).zip(bytes) {
            *target = byte;
        }
    }
}
