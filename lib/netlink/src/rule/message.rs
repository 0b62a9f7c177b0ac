//! Netlink encoding and parsing shared by all kinds of routing rules that select a table.

use std::net::IpAddr;

use base::IpFamily;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::route::RouteProtocol;
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use nix::libc::{RTM_DELRULE, RTM_GETRULE, RTM_NEWRULE};

use crate::attributes::{ip, number, split_header, try_each_attribute};
use crate::error::Result;
use crate::request::{Request, emit};
use crate::route::read::unspecified_address;
use crate::socket::Socket;

const ABOUT: &str = "a rule";
/// Length of `struct fib_rule_hdr`.
const HEADER_LENGTH: usize = 12;

// include/uapi/linux/fib_rules.h
const FIB_RULE_INVERT: u32 = 2;
const FR_ACT_TO_TBL: u8 = 1;
const FRA_DST: u16 = 1;
const FRA_SRC: u16 = 2;
const FRA_IIFNAME: u16 = 3;
const FRA_PRIORITY: u16 = 6;
const FRA_FWMARK: u16 = 10;
const FRA_SUPPRESS_PREFIXLEN: u16 = 14;
const FRA_TABLE: u16 = 15;
const FRA_FWMASK: u16 = 16;
const FRA_PROTOCOL: u16 = 21;
/// The value of `FRA_SUPPRESS_PREFIXLEN` in a rule that suppresses nothing.
const NO_SUPPRESSION: u32 = u32::MAX;

/// What a request does with a rule.
#[derive(Clone, Copy)]
pub(super) enum Change {
    Create,
    Delete,
}

impl Change {
    /// Builds the request for the rule in `message`. `object` names the rule in errors.
    pub fn request(self, message: &RuleMessage, object: String) -> Request {
        let (kind, flags, verb) = match self {
            Self::Create => (RTM_NEWRULE, NLM_F_CREATE | NLM_F_EXCL, "create"),
            Self::Delete => (RTM_DELRULE, 0, "delete"),
        };
        Request::new(kind, flags, message, verb, object)
    }
}

/// A rule that selects `table` for all packets. The caller adds its conditions.
pub(super) fn to_table(
    family: IpFamily,
    table: u32,
    priority: Option<u32>,
    protocol: Option<u8>,
) -> RuleMessage {
    let mut message = RuleMessage::default();
    message.header.family = family.choose(AddressFamily::Inet, AddressFamily::Inet6);
    message.header.action = RuleAction::ToTable;
    // The table number goes in FRA_TABLE, because the header field has only eight bits.
    message.attributes.push(RuleAttribute::Table(table));
    if let Some(priority) = priority {
        message.attributes.push(RuleAttribute::Priority(priority));
    }
    if let Some(protocol) = protocol {
        let protocol = RouteProtocol::from(protocol);
        message.attributes.push(RuleAttribute::Protocol(protocol));
    }
    message
}

/// An IPv4 or IPv6 rule, as the kernel lists it.
pub(crate) struct ListedRule {
    /// Unspecified in a rule for all sources.
    pub source: IpAddr,
    pub source_length: u8,
    /// Unspecified in a rule for all destinations.
    pub destination: IpAddr,
    pub destination_length: u8,
    /// The name of the input interface.
    pub input: Option<String>,
    pub mark: u32,
    pub mask: u32,
    /// Whether the rule has a condition that this struct doesn't represent, such as a port.
    pub has_other_condition: bool,
    /// Whether the rule applies to the packets that fail one of its conditions.
    pub is_inverted: bool,
    /// Whether the rule selects `table`, rather than rejecting packets or skipping other rules.
    pub selects_table: bool,
    pub table: u32,
    pub priority: Option<u32>,
    pub protocol: Option<u8>,
    pub suppressed_prefix: Option<u32>,
}

/// The rules of both families that select a table and that `convert` accepts, in evaluation order.
pub(super) fn list<T>(socket: &mut Socket, convert: fn(ListedRule) -> Option<T>) -> Result<Vec<T>> {
    let rules = list_all(socket)?.into_iter();
    Ok(rules
        .filter(|rule| rule.selects_table)
        .filter_map(convert)
        .collect())
}

pub(super) fn list_all(socket: &mut Socket) -> Result<Vec<ListedRule>> {
    let query = emit(&RuleMessage::default());
    socket.dump(RTM_GETRULE, &query, "rules", |_, payload| parse(payload))
}

/// Parses a rule; `None` unless it is an IPv4 or IPv6 rule.
pub(crate) fn parse(payload: &[u8]) -> Result<Option<ListedRule>> {
    let (header, attributes) = split_header::<HEADER_LENGTH>(ABOUT, payload)?;
    let [
        family,
        destination_length,
        source_length,
        tos,
        table,
        _,
        _,
        action,
        flags @ ..,
    ] = *header;
    let Some(unspecified) = unspecified_address(family) else {
        return Ok(None);
    };
    let mut rule = ListedRule {
        source: unspecified,
        source_length,
        destination: unspecified,
        destination_length,
        input: None,
        mark: 0,
        mask: 0,
        has_other_condition: tos > 0,
        is_inverted: u32::from_ne_bytes(flags) & FIB_RULE_INVERT != 0,
        selects_table: action == FR_ACT_TO_TBL,
        table: table.into(),
        priority: None,
        protocol: None,
        suppressed_prefix: None,
    };
    try_each_attribute(ABOUT, attributes, &mut |kind, value| {
        match kind {
            FRA_SRC => rule.source = ip(value).unwrap_or(unspecified),
            FRA_DST => rule.destination = ip(value).unwrap_or(unspecified),
            FRA_IIFNAME => {
                let name = String::from_utf8_lossy(value);
                rule.input = Some(name.trim_end_matches('\0').to_owned());
            }
            FRA_FWMARK => rule.mark = number(value),
            FRA_FWMASK => rule.mask = number(value),
            FRA_TABLE => rule.table = number(value),
            FRA_PRIORITY => rule.priority = Some(number(value)),
            FRA_PROTOCOL => rule.protocol = value.first().copied(),
            FRA_SUPPRESS_PREFIXLEN => {
                let length = number(value);
                rule.suppressed_prefix = (length != NO_SUPPRESSION).then_some(length);
            }
            _ => rule.has_other_condition = true,
        }
        Ok(())
    })?;
    Ok(Some(rule))
}
