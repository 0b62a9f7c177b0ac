//! Evaluates the packet filters of other programs for a packet, without sending it.

mod packet;

use std::collections::BTreeMap;

use netlink_packet_netfilter::nftables::RuleAttribute;

pub use self::packet::{FirstPacket, Match};
use self::packet::{Loaded, evaluate};
use super::message::{Attributes, Family, GET_CHAIN, GET_RULE, body, message};
use super::rule::find;
use crate::attributes::{self, text};
use crate::error::Result;
use crate::socket::Socket;

/// A base chain that drops or rejects a packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusingChain {
    /// Family of the table.
    pub family: Family,
    /// Name of the table.
    pub table: String,
    /// Name of the chain.
    pub name: String,
    /// Why it does.
    pub refusal: Refusal,
}

/// Why a chain drops or rejects a packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The chain with the rule that does it; `None` for the policy.
    pub rule_in: Option<String>,
    /// Whether an earlier rule, whose conditions cannot be evaluated, may accept the packet.
    pub has_exceptions: bool,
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

/// What a rule does with the packets that it matches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// It accepts them.
    Accept,
    /// It drops or rejects them.
    Refuse,
    /// It returns to the calling chain.
    Return,
    /// It calls a chain.
    Jump(String),
    /// It continues in a chain.
    Goto(String),
}

/// The rules of a table with their results for one packet.
#[derive(Debug, Default)]
pub struct FilterRules(BTreeMap<String, Vec<(Match, Action)>>);

/// What a chain does with the packet, if no rule with an unknown result matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome<'a> {
    Accepted,
    /// By a rule in this chain.
    Refused(&'a str),
    /// The calling chain continues, or the policy applies.
    Continues,
}

/// By chain: its outcome, and whether it may accept the packet anyway.
type Outcomes<'a> = BTreeMap<&'a str, (Outcome<'a>, bool)>;

impl FilterRules {
    /// Appends a rule to a chain.
    pub fn add(&mut self, chain: String, matches: Match, action: Action) {
        if matches != Match::No {
            self.0.entry(chain).or_default().push((matches, action));
        }
    }

    /// Whether a base chain with this policy, which is [`Action::Accept`] or [`Action::Refuse`], refuses the packet.
    pub fn refusal(&self, chain: &str, policy: &Action) -> Option<Refusal> {
        let (outcome, has_exceptions) = self.outcome(chain, &mut Outcomes::new());
        let rule_in = match outcome {
            Outcome::Refused(chain) => Some(chain.to_owned()),
            Outcome::Continues if *policy == Action::Refuse => None,
            Outcome::Continues | Outcome::Accepted => return None,
        };
        Some(Refusal {
            rule_in,
            has_exceptions,
        })
    }

    /// Evaluates each chain once, so that the effort is bounded by the number of rules.
    fn outcome<'a>(&'a self, chain: &'a str, known: &mut Outcomes<'a>) -> (Outcome<'a>, bool) {
        if let Some(result) = known.get(chain) {
            return *result;
        }
        known.insert(chain, (Outcome::Continues, false));
        let (mut result, mut may_accept, mut may_return) = (Outcome::Continues, false, false);
        for (matches, action) in self.0.get(chain).into_iter().flatten() {
            let (outcome, accepts_some) = match action {
                Action::Accept => (Outcome::Accepted, false),
                Action::Refuse => (Outcome::Refused(chain), false),
                Action::Return => (Outcome::Continues, false),
                Action::Jump(target) | Action::Goto(target) => self.outcome(target, known),
            };
            may_accept |= accepts_some || outcome == Outcome::Accepted;
            let leaves = matches!(action, Action::Return | Action::Goto(_));
            if *matches == Match::Yes && (leaves || outcome != Outcome::Continues) {
                may_accept |= may_return && outcome != Outcome::Continues;
                result = outcome;
                break;
            }
            may_return |= leaves;
        }
        known.insert(chain, (result, may_accept));
        (result, may_accept)
    }
}

#[derive(Debug)]
struct BaseChain {
    table: String,
    name: String,
    policy: Action,
}

pub(super) fn refusing_chains(
    socket: &mut Socket,
    hook: FilterHook,
    packet: &FirstPacket,
) -> Result<Vec<RefusingChain>> {
    let own_family = if packet.source.is_ipv4() {
        Family::Ipv4
    } else {
        Family::Ipv6
    };
    let mut found = Vec::new();
    for family in [own_family, Family::Inet] {
        let all = message(family, &Attributes::<RuleAttribute>(&[]));
        let chains = socket.dump(GET_CHAIN, &all, "chains", |_, payload| {
            parse_chain(payload, hook)
        })?;
        for chain in chains {
            let rules = read_rules(socket, family, &chain.table, packet)?;
            let refusal = rules.refusal(&chain.name, &chain.policy);
            found.extend(refusal.map(|refusal| RefusingChain {
                family,
                table: chain.table,
                name: chain.name,
                refusal,
            }));
        }
    }
    Ok(found)
}

/// `None` for a chain that is no filter at `hook`.
fn parse_chain(payload: &[u8], hook: FilterHook) -> Result<Option<BaseChain>> {
    /// `NFTA_CHAIN_*` and `NFTA_HOOK_HOOKNUM`, include/uapi/linux/netfilter/nf_tables.h.
    const TABLE: u16 = 1;
    const NAME: u16 = 3;
    const HOOK: u16 = 4;
    const POLICY: u16 = 5;
    const TYPE: u16 = 7;
    const HOOK_NUMBER: u16 = 1;
    /// `NF_DROP`, include/uapi/linux/netfilter.h.
    const DROP: &[u8] = &[0; 4];
    // `enum nf_inet_hooks`, include/uapi/linux/netfilter.h.
    let number: u32 = match hook {
        FilterHook::Prerouting => 0,
        FilterHook::Input => 1,
        FilterHook::Forward => 2,
    };
    let mut chain = BaseChain {
        table: String::new(),
        name: String::new(),
        policy: Action::Accept,
    };
    let (mut has_hook, mut is_filter) = (false, false);
    attributes::each("a chain", body(payload), &mut |kind, value| {
        match kind {
            TABLE => chain.table = text(value),
            NAME => chain.name = text(value),
            HOOK => has_hook = find(value, HOOK_NUMBER) == number.to_be_bytes(),
            TYPE => is_filter = text(value) == "filter",
            POLICY if value == DROP => chain.policy = Action::Refuse,
            _ => {}
        }
        Ok(())
    })?;
    Ok((has_hook && is_filter).then_some(chain))
}

fn read_rules(
    socket: &mut Socket,
    family: Family,
    table: &str,
    packet: &FirstPacket,
) -> Result<FilterRules> {
    let query = message(family, &Attributes(&[RuleAttribute::Table(table.into())]));
    let all = socket.dump(GET_RULE, &query, "rules", |_, payload| {
        parse_rule(payload, packet)
    })?;
    let mut rules = FilterRules::default();
    for (chain, matches, action) in all {
        rules.add(chain, matches, action);
    }
    Ok(rules)
}

/// The chain, the result and the action of a rule; `None` if it has no verdict.
fn parse_rule(payload: &[u8], packet: &FirstPacket) -> Result<Option<(String, Match, Action)>> {
    /// `NFTA_RULE_CHAIN`, `NFTA_RULE_EXPRESSIONS`; `NFTA_EXPR_NAME`, `NFTA_EXPR_DATA`.
    const CHAIN: u16 = 2;
    const EXPRESSIONS: u16 = 4;
    const NAME: u16 = 1;
    const DATA: u16 = 2;
    let (mut chain, mut matches, mut verdict) = (String::new(), Match::Yes, None);
    let mut loaded = Loaded::Unknown;
    attributes::each("a rule", body(payload), &mut |kind, value| match kind {
        CHAIN => {
            chain = text(value);
            Ok(())
        }
        EXPRESSIONS => attributes::each("a rule", value, &mut |_, expression| {
            let (name, data) = (text(&find(expression, NAME)), find(expression, DATA));
            matches = matches.min(evaluate(&name, &data, packet, &mut loaded));
            verdict = action(&name, &data).or(verdict.take());
            Ok(())
        }),
        _ => Ok(()),
    })?;
    Ok(verdict.map(|action| (chain, matches, action)))
}

fn action(name: &str, data: &[u8]) -> Option<Action> {
    /// `NFTA_TARGET_NAME`; `NFTA_LOOKUP_DREG` with `NFT_REG_VERDICT`.
    const TARGET: u16 = 1;
    const RESULT_REGISTER: u16 = 3;
    const VERDICT_REGISTER: [u8; 4] = [0; 4];
    match name {
        "immediate" => verdict(data),
        "reject" => Some(Action::Refuse),
        "target" if text(&find(data, TARGET)) == "REJECT" => Some(Action::Refuse),
        // The elements of a verdict map are not read.
        "lookup" if find(data, RESULT_REGISTER) == VERDICT_REGISTER => Some(Action::Accept),
        _ => None,
    }
}

fn verdict(immediate: &[u8]) -> Option<Action> {
    /// `NFTA_IMMEDIATE_DATA`, in it `NFTA_DATA_VERDICT`, and in that `NFTA_VERDICT_CODE` and `NFTA_VERDICT_CHAIN`.
    const IMMEDIATE: u16 = 2;
    const VERDICT: u16 = 2;
    const CODE: u16 = 1;
    const CHAIN: u16 = 2;
    /// `NF_DROP`, `NF_ACCEPT`, `NFT_JUMP`, `NFT_GOTO` and `NFT_RETURN`.
    const DROP: i32 = 0;
    const ACCEPT: i32 = 1;
    const JUMP: i32 = -3;
    const GOTO: i32 = -4;
    const RETURN: i32 = -5;
    let verdict = find(&find(immediate, IMMEDIATE), VERDICT);
    let chain = || text(&find(&verdict, CHAIN));
    match i32::from_be_bytes(find(&verdict, CODE).try_into().ok()?) {
        DROP => Some(Action::Refuse),
        ACCEPT => Some(Action::Accept),
        RETURN => Some(Action::Return),
        JUMP => Some(Action::Jump(chain())),
        GOTO => Some(Action::Goto(chain())),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::Action::{Accept, Goto, Jump, Refuse, Return};
    use super::Match::{Maybe, No, Yes};
    use super::*;

    /// The chain that refuses the packet in a table with the base chain `a`, and whether there are exceptions.
    fn result(policy: &Action, all: &[(&str, Match, Action)]) -> Option<(String, bool)> {
        let mut rules = FilterRules::default();
        for (chain, matches, action) in all {
            rules.add((*chain).to_owned(), *matches, action.clone());
        }
        let refusal = rules.refusal("a", policy)?;
        Some((refusal.rule_in.unwrap_or_default(), refusal.has_exceptions))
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
}
