//! Finds a rule that must see each packet of an established connection, on all paths that the packets can take through a chain.
//!
//! Most rules treat all packets of a connection alike, and only accept, drop or mark them: one packet shows what happens to the others.
//! This module looks for the rest: rate limits, quotas, logs, counters, changes of the packet, and conditions that differ between
//! packets. An unknown expression counts as such a rule.

use std::collections::HashMap;

use netlink::Result;

use super::bits::Truth;
use super::evaluate::{Evaluator, MAX_DEPTH, Reader};
use super::passage::{BaseChain, Passage, View};
use super::steps::{Field, Header, Rule, SetId, Step, Verdict};
use super::{Need, PacketRule};

/// The chains of the CNI plugins `firewall`. They have rules for each address, whose counters nobody has asked for.
const CNI_CHAINS: [&str; 2] = ["CNI-FORWARD", "HEDDLE-FORWARD"];

pub(super) struct Evaluation<'a> {
    view: View<'a>,
    read: Reader<'a>,
    /// Each chain is evaluated once, so that the effort is bounded by the number of rules.
    visited: HashMap<String, Outcome>,
    depth: usize,
    lookups: &'a mut Vec<Lookup>,
}

/// A rule that must see each packet if the elements of its set have statements.
pub(super) struct Lookup {
    pub chain: String,
    pub position: usize,
    pub set: SetId,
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
        lookups: &mut Vec<Lookup>,
    ) -> Result<Option<PacketRule>> {
        for view in passage.views(base) {
            let mut evaluation = Evaluation {
                view,
                read,
                visited: HashMap::new(),
                depth: 0,
                lookups,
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
        let (view, rules) = (self.view, (self.read)(chain)?);
        for (position, rule) in (1..).zip(rules.iter()) {
            let mut looked_up = |set: &SetId| {
                self.lookups.push(Lookup {
                    chain: chain.to_owned(),
                    position,
                    set: set.clone(),
                })
            };
            let verdicts = match verdicts(&view, rule, chain, &mut looked_up) {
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
    view: &'a View<'_>,
    rule: &'a Rule,
    chain: &str,
    looked_up: &mut dyn FnMut(&SetId),
) -> std::result::Result<Vec<(Truth, &'a Verdict)>, Need> {
    let mut evaluator = Evaluator::new(view);
    let (mut has_statement, mut has_counter) = (false, false);
    for (position, step) in rule.iter().enumerate() {
        match step {
            Step::Assign(register) => {
                let is_varying = register.is_some_and(|from| evaluator.is_varying(from));
                if is_varying || evaluator.truth == Truth::Varying {
                    return Err(Need::Condition);
                }
                has_statement = true;
            }
            Step::Counter => has_counter = true,
            // If this rule logs one packet, it refuses all of them.
            Step::Log if matches!(rule[position..], [_, Step::Verdict(Verdict::Refuse)]) => {}
            Step::Log => return Err(Need::Effect("log".into())),
            Step::Effect(name) => return Err(Need::Effect(name.clone())),
            Step::Translate(_) => return Err(Need::Effect("nat".into())),
            Step::Verdict(_) | Step::Dispatch(..) => has_statement = true,
            _ => {}
        }
        if let Some(Step::Set(set)) = rule.get(position + 1) {
            looked_up(set);
        }
        evaluator.execute(step);
        if evaluator.truth == Truth::Never {
            // A counter before the condition has seen the packet.
            return if has_counter {
                Err(Need::Counter)
            } else {
                Ok(Vec::new())
            };
        }
    }
    let verdicts = evaluator.verdicts;
    if verdicts.iter().any(|(truth, _)| *truth == Truth::Varying) {
        return Err(Need::Condition);
    }
    // Each rule of iptables has a counter. The counter is taken for the rule's purpose if there is no other, or if the rule is for one address.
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
