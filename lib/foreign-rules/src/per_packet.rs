//! Finds a rule that needs to see every packet of an established connection, by following all paths
//! that the packets can take through a chain.
//!
//! Most rules just accept, drop or mark packets and treat a whole connection alike, so one packet
//! shows what happens to the others. This module looks for the exceptions: rate limits, quotas,
//! logging, counters, packet rewrites, and conditions that differ between packets. An unknown
//! expression counts as an exception.
//!
//! The same walk answers the stricter [`Question`]s about all traffic between pods.

use std::collections::HashMap;

use netlink::Result;

use super::bits::Truth;
use super::evaluate::{ChainReader, Evaluator, MAX_DEPTH, Packets};
use super::packet_flow::BaseChain;
use super::steps::{DecodedRule, Field, IpHeader, SetId, Step, Verdict};
use super::{Need, PacketRule};

/// The chains of the reference `firewall` plugin and of ours. Both have a rule per pod address,
/// which only has a counter because iptables adds one to every rule.
const CNI_CHAINS: [&str; 2] = ["CNI-FORWARD", "HEDDLE-FORWARD"];

/// What makes a rule a finding.
#[derive(Clone, Copy)]
pub(super) enum Question<'a> {
    /// It needs to see every packet of a connection. Refusing or marking all of them alike doesn't
    /// count, because the fast path only forwards them after the slow path has forwarded one.
    NeedsEachPacket,
    /// It may do anything to a packet except accept it.
    Acts,
    /// A packet may reach one of its steps for which this function returns a need.
    Reaches(&'a dyn Fn(&Step) -> Option<Need>),
}

/// The result of [`evaluate`].
#[derive(Default)]
pub(super) struct Findings {
    /// The set lookups that the packets can reach, in order, up to `rule`.
    pub lookups: Vec<SetLookup>,
    /// The first rule that must see each packet, whatever the sets contain.
    pub rule: Option<PacketRule>,
}

/// A rule that needs to see every packet if its set's elements have statements.
pub(super) struct SetLookup {
    pub chain: String,
    pub position: usize,
    pub set: SetId,
}

/// Follows the packets of each view through the `base` chain and every chain that they can reach
/// from it.
pub(super) fn evaluate(
    base: &BaseChain,
    views: impl IntoIterator<Item = impl Packets>,
    question: Question<'_>,
    read: ChainReader<'_>,
) -> Result<Findings> {
    let mut lookups = Vec::new();
    let mut rule = None;
    for view in views {
        let mut evaluation = Evaluation {
            view: &view,
            question,
            read,
            visited: HashMap::new(),
            depth: 0,
            lookups: &mut lookups,
        };
        rule = match evaluation.visit_chain(&base.name)? {
            ChainOutcome::Found(found) => Some(found),
            ChainOutcome::Returns if base.drops && matches!(question, Question::Acts) => {
                Some(PacketRule {
                    chain: base.name.clone(),
                    position: 0,
                    need: Need::Refusal,
                })
            }
            ChainOutcome::Returns | ChainOutcome::Ends => continue,
        };
        break;
    }
    Ok(Findings { lookups, rule })
}

/// One pass of the packets through a base chain.
struct Evaluation<'a> {
    view: &'a dyn Packets,
    question: Question<'a>,
    read: ChainReader<'a>,
    /// Each chain is evaluated only once, which bounds the work by the number of rules.
    visited: HashMap<String, ChainOutcome>,
    /// The current jump depth.
    depth: usize,
    lookups: &'a mut Vec<SetLookup>,
}

/// What a chain does with the packets.
#[derive(Clone, Debug)]
enum ChainOutcome {
    /// Every packet gets a final verdict.
    Ends,
    /// Packets may return to the calling chain.
    Returns,
    /// The packets can reach this rule, which must see each of them.
    Found(PacketRule),
}

impl Evaluation<'_> {
    /// Evaluates a chain, or returns its cached outcome.
    fn visit_chain(&mut self, name: &str) -> Result<ChainOutcome> {
        if let Some(outcome) = self.visited.get(name) {
            return Ok(outcome.clone());
        }
        self.depth += 1;
        let outcome = self.evaluate_rules(name)?;
        self.depth -= 1;
        self.visited.insert(name.to_owned(), outcome.clone());
        Ok(outcome)
    }

    /// Evaluates the rules of a chain in order, until one must see each packet or has a verdict for
    /// all of them.
    fn evaluate_rules(&mut self, chain: &str) -> Result<ChainOutcome> {
        let view = self.view;
        let rules = (self.read)(chain)?;
        // Whether an earlier rule lets some packets return to the calling chain.
        let mut may_return = false;
        for (position, rule) in (1..).zip(rules.iter()) {
            let found = |need| {
                ChainOutcome::Found(PacketRule {
                    chain: chain.to_owned(),
                    position,
                    need,
                })
            };
            let mut record_lookup = |set: &SetId| {
                self.lookups.push(SetLookup {
                    chain: chain.to_owned(),
                    position,
                    set: set.clone(),
                });
            };
            let verdicts = match self.question {
                Question::Reaches(need_of) => search_rule(view, rule, need_of),
                question => evaluate_rule(view, rule, chain, question, &mut record_lookup),
            };
            let verdicts = match verdicts {
                Ok(verdicts) => verdicts,
                Err(need) => return Ok(found(need)),
            };
            // We don't follow deeper chains, so assume that they need every packet.
            if self.depth > MAX_DEPTH {
                return Ok(found(Need::Effect("jump".into())));
            }
            for (truth, verdict) in verdicts {
                if *verdict == Verdict::Refuse && matches!(self.question, Question::Acts) {
                    return Ok(found(Need::Refusal));
                }
                let Some(outcome) = self.follow(verdict)? else {
                    continue;
                };
                match outcome {
                    ChainOutcome::Found(_) => return Ok(outcome),
                    ChainOutcome::Returns => may_return = true,
                    ChainOutcome::Ends => {}
                }
                // No packet reaches the later rules.
                if truth == Truth::Always {
                    return Ok(if may_return {
                        ChainOutcome::Returns
                    } else {
                        ChainOutcome::Ends
                    });
                }
            }
        }
        Ok(ChainOutcome::Returns)
    }

    /// The outcome of the current chain for the packets that get this verdict; `None` if they may
    /// go on to the next rule.
    fn follow(&mut self, verdict: &Verdict) -> Result<Option<ChainOutcome>> {
        Ok(match verdict {
            Verdict::Continue => None,
            Verdict::Accept | Verdict::Refuse => Some(ChainOutcome::Ends),
            Verdict::Return => Some(ChainOutcome::Returns),
            Verdict::Goto(target) => Some(self.visit_chain(target)?),
            Verdict::Jump(target) => match self.visit_chain(target)? {
                ChainOutcome::Returns => None,
                outcome => Some(outcome),
            },
        })
    }
}

/// A rule's possible verdicts, each with how certain it is. `Err` is not a failure: it is the
/// reason why the rule is a finding.
type RuleOutcome<'a> = std::result::Result<Vec<(Truth, &'a Verdict)>, Need>;

/// Evaluates one rule for [`Question::Reaches`].
fn search_rule<'a>(
    view: &'a dyn Packets,
    rule: &'a DecodedRule,
    need_of: &dyn Fn(&Step) -> Option<Need>,
) -> RuleOutcome<'a> {
    let mut evaluator = Evaluator::new(view);
    for step in rule {
        if let Some(need) = need_of(step) {
            return Err(need);
        }
        // An effect such as `limit` may end the rule, so the later verdicts are uncertain.
        if matches!(step, Step::Effect(_)) {
            evaluator.require(Truth::Varying);
        }
        evaluator.execute(step);
        if evaluator.truth == Truth::Never {
            break;
        }
    }
    Ok(evaluator.verdicts)
}

/// Evaluates one rule of `chain`. Calls `record_lookup` for each set that the packets reach.
fn evaluate_rule<'a>(
    view: &'a dyn Packets,
    rule: &'a DecodedRule,
    chain: &str,
    question: Question<'_>,
    record_lookup: &mut dyn FnMut(&SetId),
) -> RuleOutcome<'a> {
    let is_one_connection = matches!(question, Question::NeedsEachPacket);
    let mut evaluator = Evaluator::new(view);
    // Whether the rule has a verdict or sets a mark.
    let mut has_statement = false;
    let mut has_counter = false;
    for (position, step) in rule.iter().enumerate() {
        let logs_refusal = matches!(
            rule[position..],
            [Step::Log, Step::Verdict(Verdict::Refuse)]
        );
        match step {
            // Packets between pods have no mark, so saving or restoring it changes nothing.
            Step::Assign(Some(from)) if !is_one_connection && evaluator.is_zero(*from) => {
                has_statement = true;
            }
            Step::Assign(_) if !is_one_connection => return Err(Need::Effect("mark".into())),
            // The rule sets a mark or the priority, from a register or, with `None`, to a constant.
            // One packet shows the result unless the value or the earlier conditions differ between
            // packets.
            Step::Assign(register) => {
                let is_varying = register.is_some_and(|from| evaluator.is_varying(from));
                if is_varying || evaluator.truth == Truth::Varying {
                    return Err(Need::Condition);
                }
                has_statement = true;
            }
            Step::Counter => has_counter = true,
            // A rule that logs and then refuses never logs a connection whose packets get through.
            // If it refuses only some of them, the verdict check below catches that.
            Step::Log if logs_refusal => {}
            Step::Log => return Err(Need::Effect("log".into())),
            Step::Effect(name) => return Err(Need::Effect(name.clone())),
            Step::Translate(_) => return Err(Need::Effect("nat".into())),
            Step::Verdict(_) | Step::Dispatch(..) => has_statement = true,
            _ => {}
        }
        // A lookup is decoded as two steps: its condition, and then `Step::Set` with the name of
        // the set. The set sees the packets even if that condition ends the rule, so it is recorded
        // one step early.
        if let Some(Step::Set(set)) = rule.get(position + 1) {
            record_lookup(set);
        }
        evaluator.execute(step);
        if evaluator.truth == Truth::Never {
            // The rest of the rule never applies, but a counter before the failed condition counts
            // each packet.
            return if has_counter {
                Err(Need::Counter)
            } else {
                Ok(Vec::new())
            };
        }
    }
    let verdicts = evaluator.verdicts;
    if is_one_connection && verdicts.iter().any(|(truth, _)| *truth == Truth::Varying) {
        return Err(Need::Condition);
    }
    // Every iptables rule has a counter, so having one doesn't mean that anybody reads it. Instead,
    // assume that a rule with neither a verdict nor a mark exists to count, even if it has no
    // counter. A wrong guess only costs us the fast path.
    if !has_statement {
        return Err(Need::Counter);
    }
    // A rule that lets a single address through is also assumed to exist for counting: that is what
    // accounting rules look like.
    let lets_pass = matches!(verdicts[..], [(_, Verdict::Accept | Verdict::Return)]);
    let counts_one_address =
        has_counter && lets_pass && !CNI_CHAINS.contains(&chain) && selects_one_address(rule);
    if counts_one_address {
        return Err(Need::Counter);
    }
    Ok(verdicts)
}

/// Whether a rule matches one exact source or destination address, as opposed to a prefix.
fn selects_one_address(rule: &DecodedRule) -> bool {
    // iptables-legacy masks every address, using all ones for a single address. Skip such masks, so
    // that the comparison directly follows the load.
    let changes_nothing = |step: &Step| match step {
        Step::Mask { mask, .. } => mask.iter().all(|byte| *byte == 0xff),
        _ => false,
    };
    let steps: Vec<&Step> = rule.iter().filter(|step| !changes_nothing(step)).collect();
    steps.windows(2).any(|pair| match pair {
        [Step::Load(_, field), Step::Compare { is_inverted, .. }] => {
            !is_inverted && is_whole_address(field)
        }
        _ => false,
    })
}

/// Whether a field is the source or destination address of either family.
fn is_whole_address(field: &Field) -> bool {
    [IpHeader::IPV4, IpHeader::IPV6]
        .iter()
        .any(|header| *field == header.source_field() || *field == header.destination_field())
}
