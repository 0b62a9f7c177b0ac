//! Lists the rules of a table or chain, with just enough of each to recognise it again.

use netlink_packet_core::NlasIterator;
use netlink_packet_netfilter::nftables::RuleAttribute;

use super::message::{Attributes, GET_RULE, Table, body, message, read_comment};
use crate::attributes::{as_array, find_attribute, find_nested, text, try_each_attribute};
use crate::error::{Error, Result};
use crate::netfilter::{
    NF_ACCEPT, NFTA_CMP_DATA, NFTA_COUNTER_PACKETS, NFTA_DATA_VALUE, NFTA_DATA_VERDICT,
    NFTA_EXPR_DATA, NFTA_EXPR_NAME, NFTA_IMMEDIATE_DATA, NFTA_MATCH_INFO, NFTA_MATCH_NAME,
    NFTA_RULE_CHAIN, NFTA_RULE_EXPRESSIONS, NFTA_RULE_USERDATA, NFTA_VERDICT_CHAIN,
    NFTA_VERDICT_CODE,
};
use crate::socket::Socket;

// include/uapi/linux/netfilter/nf_tables.h
const NFTA_RULE_HANDLE: u16 = 3;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuleInfo {
    pub chain: String,
    pub comment: Option<String>,
}

/// The properties that we use to recognise and delete a rule.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuleHandle {
    /// Handle, unique within the table.
    pub handle: u64,
    /// Comment, written by `nft` or `iptables`.
    pub comment: Option<String>,
    /// The chain to which the rule jumps.
    pub jump: Option<String>,
    /// Whether the verdict is `accept`.
    pub accepts: bool,
    /// The constants that the rule compares against or writes to packets, such as an address in
    /// network byte order. A verdict adds an empty entry.
    pub values: Vec<Vec<u8>>,
    /// The packet count of the rule's `counter`; 0 if it has none.
    pub packets: u64,
}

/// The rules of one chain, in order; none if the chain does not exist.
pub(super) fn handles(socket: &mut Socket, table: Table, chain: &str) -> Result<Vec<RuleHandle>> {
    let of_chain = [
        RuleAttribute::Table(table.name.to_owned()),
        RuleAttribute::Chain(chain.to_owned()),
    ];
    let query = message(table.family, &Attributes(&of_chain));
    let rules = socket.dump(GET_RULE, &query, "rules", |_, payload| {
        parse_handle(payload).map(Some)
    });
    match rules {
        Err(error) if error.is_not_found() => Ok(Vec::new()),
        rules => rules,
    }
}

/// Parses only the required attributes: rules of other programs may contain unknown expressions.
pub(crate) fn parse_handle(payload: &[u8]) -> Result<RuleHandle> {
    let mut rule = RuleHandle::default();
    for attribute in NlasIterator::new(body(payload)) {
        let attribute = attribute.map_err(Error::decode("a rule"))?;
        match attribute.kind() {
            NFTA_RULE_HANDLE => rule.handle = long_number(attribute.value()),
            NFTA_RULE_EXPRESSIONS => {
                for expression in NlasIterator::new(attribute.value()) {
                    let expression = expression.map_err(Error::decode("a rule"))?;
                    rule.record_expression(expression.value());
                }
            }
            NFTA_RULE_USERDATA => rule.comment = read_comment(attribute.value()),
            _ => {}
        }
    }
    Ok(rule)
}

impl RuleHandle {
    /// Copies the relevant data of one expression into `self`. All expressions are ignored except
    /// `immediate` (a verdict or a constant), `cmp`, `counter` and iptables' `comment` match.
    fn record_expression(&mut self, expression: &[u8]) {
        let fields = find_attribute(expression, NFTA_EXPR_DATA);
        match text(find_attribute(expression, NFTA_EXPR_NAME)).as_str() {
            "immediate" => {
                let data = find_attribute(fields, NFTA_IMMEDIATE_DATA);
                let chain = text(find_nested(data, &[NFTA_DATA_VERDICT, NFTA_VERDICT_CHAIN]));
                if self.jump.is_none() && !chain.is_empty() {
                    self.jump = Some(chain);
                }
                let verdict = find_nested(data, &[NFTA_DATA_VERDICT, NFTA_VERDICT_CODE]);
                self.accepts |= verdict == NF_ACCEPT.to_be_bytes();
                self.values
                    .push(find_attribute(data, NFTA_DATA_VALUE).to_vec());
            }
            "cmp" => {
                let value = find_nested(fields, &[NFTA_CMP_DATA, NFTA_DATA_VALUE]);
                self.values.push(value.to_vec());
            }
            "counter" => self.packets = long_number(find_attribute(fields, NFTA_COUNTER_PACKETS)),
            "match" if text(find_attribute(fields, NFTA_MATCH_NAME)) == "comment" => {
                self.comment = Some(text(find_attribute(fields, NFTA_MATCH_INFO)));
            }
            _ => {}
        }
    }
}

/// Reads a big-endian `u64`; 0 if the value isn't eight bytes long.
fn long_number(value: &[u8]) -> u64 {
    as_array(value).map_or(0, u64::from_be_bytes)
}

/// The rules of a table, by chain and in order; none if the table does not exist.
pub(super) fn list(socket: &mut Socket, table: Table) -> Result<Vec<RuleInfo>> {
    let of_table = [RuleAttribute::Table(table.name.to_owned())];
    let query = message(table.family, &Attributes(&of_table));
    let rules = socket.dump(GET_RULE, &query, "rules", |_, payload| {
        parse(payload).map(Some)
    });
    match rules {
        Err(error) if error.is_not_found() => Ok(Vec::new()),
        rules => rules,
    }
}

/// Parses the chain and the comment of a rule. Skips the expressions, which are most of a rule.
pub(crate) fn parse(payload: &[u8]) -> Result<RuleInfo> {
    let mut rule = RuleInfo::default();
    try_each_attribute("a rule", body(payload), &mut |kind, value| {
        match kind {
            NFTA_RULE_CHAIN => rule.chain = text(value),
            NFTA_RULE_USERDATA => rule.comment = read_comment(value),
            _ => {}
        }
        Ok(())
    })?;
    Ok(rule)
}
