//! Queries rules.

use netlink_packet_core::NlasIterator;
use netlink_packet_netfilter::nftables::RuleAttribute;

use super::message::{Attributes, GET_RULE, Table, body, message, read_comment};
use crate::attributes;
use crate::error::{Error, Result};
use crate::socket::Socket;

/// The offset of `state_mask` in `struct xt_conntrack_mtinfo3` (include/uapi/linux/netfilter/xt_conntrack.h), and its bits.
pub(super) const STATE_MASK: usize = 150;
pub(super) const RELATED_ESTABLISHED: u16 = (1 << 1) | (1 << 2);
pub(super) const DNAT: u16 = 1 << 7;

/// The chain and the comment of a rule.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuleInfo {
    /// Name of its chain.
    pub chain: String,
    /// Comment.
    pub comment: Option<String>,
}

/// The properties by which a rule is recognised and deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuleHandle {
    /// Handle, unique within the table.
    pub handle: u64,
    /// Comment, written by `nft` or `iptables`.
    pub comment: Option<String>,
    /// The chain to which it jumps.
    pub jump: Option<String>,
    /// The constants that it compares packets with or writes to them, such as an address in network byte order.
    pub values: Vec<Vec<u8>>,
    /// The number of packets that its `counter` has counted; 0 if it has none.
    pub packets: u64,
    /// Whether it has `-m conntrack --ctstate RELATED,ESTABLISHED,DNAT`.
    pub matches_replies_and_dnat: bool,
}

/// The rules of one chain, in order.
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
    /// `NFTA_RULE_HANDLE`, `NFTA_RULE_EXPRESSIONS`, `NFTA_RULE_USERDATA`.
    const HANDLE: u16 = 3;
    const EXPRESSIONS: u16 = 4;
    const USER_DATA: u16 = 7;
    let mut rule = RuleHandle::default();
    for attribute in NlasIterator::new(body(payload)) {
        let attribute = attribute.map_err(Error::decode("a rule"))?;
        match attribute.kind() {
            HANDLE => {
                let bytes = attribute.value().try_into().unwrap_or_default();
                rule.handle = u64::from_be_bytes(bytes);
            }
            EXPRESSIONS => {
                for expression in NlasIterator::new(attribute.value()) {
                    let expression = expression.map_err(Error::decode("a rule"))?;
                    rule.note(expression.value());
                }
            }
            USER_DATA => rule.comment = read_comment(attribute.value()),
            _ => {}
        }
    }
    Ok(rule)
}

impl RuleHandle {
    /// Reads one expression: `immediate` (a verdict or a constant), `cmp`, `counter`, or the match `comment` or `conntrack` of `iptables`.
    fn note(&mut self, expression: &[u8]) {
        /// `NFTA_EXPR_NAME`, `NFTA_EXPR_DATA`.
        const NAME: u16 = 1;
        const DATA: u16 = 2;
        /// `NFTA_IMMEDIATE_DATA`, `NFTA_CMP_DATA`; in them `NFTA_DATA_VALUE`, `NFTA_DATA_VERDICT`.
        const IMMEDIATE: u16 = 2;
        const COMPARED: u16 = 3;
        const VALUE: u16 = 1;
        const VERDICT: u16 = 2;
        /// `NFTA_VERDICT_CHAIN`.
        const CHAIN: u16 = 2;
        /// `NFTA_MATCH_NAME`, `NFTA_MATCH_INFO`.
        const MATCH: u16 = 1;
        const INFO: u16 = 3;
        /// `NFTA_COUNTER_PACKETS`.
        const PACKETS: u16 = 2;
        let data = find(expression, DATA);
        match text(&find(expression, NAME)).as_str() {
            "immediate" => {
                let set = find(&data, IMMEDIATE);
                let chain = text(&find(&find(&set, VERDICT), CHAIN));
                self.jump = self
                    .jump
                    .take()
                    .or(Some(chain).filter(|chain| !chain.is_empty()));
                self.values.push(find(&set, VALUE));
            }
            "cmp" => self.values.push(find(&find(&data, COMPARED), VALUE)),
            "counter" => {
                let bytes = find(&data, PACKETS).try_into().unwrap_or_default();
                self.packets = u64::from_be_bytes(bytes);
            }
            "match" if text(&find(&data, MATCH)) == "comment" => {
                self.comment = Some(text(&find(&data, INFO)));
            }
            "match" if text(&find(&data, MATCH)) == "conntrack" => {
                let states = (RELATED_ESTABLISHED | DNAT).to_ne_bytes();
                self.matches_replies_and_dnat =
                    find(&data, INFO).get(STATE_MASK..STATE_MASK + 2) == Some(&states[..]);
            }
            _ => {}
        }
    }
}

/// The value of the first attribute of a type; empty if there is none.
pub(crate) fn find(attributes: &[u8], kind: u16) -> Vec<u8> {
    let mut attributes = NlasIterator::new(attributes).filter_map(std::result::Result::ok);
    let found = attributes.find(|attribute| attribute.kind() == kind);
    found
        .map(|attribute| attribute.value().to_vec())
        .unwrap_or_default()
}

/// Text up to the first zero byte.
fn text(bytes: &[u8]) -> String {
    let end = bytes
        .iter()
        .position(|byte| *byte == 0)
        .unwrap_or(bytes.len());
    String::from_utf8_lossy(&bytes[..end]).into_owned()
}

/// The rules of a table, by chain and in order.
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

/// Skips the expressions, which are most of a rule.
pub(crate) fn parse(payload: &[u8]) -> Result<RuleInfo> {
    /// `NFTA_RULE_CHAIN`, `NFTA_RULE_USERDATA`.
    const CHAIN: u16 = 2;
    const USER_DATA: u16 = 7;
    let mut rule = RuleInfo::default();
    attributes::each("a rule", body(payload), &mut |kind, value| {
        match kind {
            CHAIN => rule.chain = text(value),
            USER_DATA => rule.comment = read_comment(value),
            _ => {}
        }
        Ok(())
    })?;
    Ok(rule)
}
