//! Routing rules that select a table by the destination alone, for packets without a mark from any
//! source.

use ipnetwork::IpNetwork;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::route::RouteProtocol;
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};

use super::{
    ABOUT, FR_ACT_TO_TBL, FRA_FWMARK, FRA_FWMASK, FRA_PRIORITY, FRA_PROTOCOL, FRA_TABLE,
    HEADER_LENGTH, RTM_DELRULE, RTM_GETRULE, RTM_NEWRULE,
};
use crate::attributes::{ip, number, split_header, try_each_attribute};
use crate::error::Result;
use crate::request::{Request, emit};
use crate::route::read::unspecified_address;
use crate::socket::Socket;

// include/uapi/linux/fib_rules.h
const FIB_RULE_INVERT: u32 = 2;
const FRA_DST: u16 = 1;
const FRA_SUPPRESS_PREFIXLEN: u16 = 14;
/// The value of `FRA_SUPPRESS_PREFIXLEN` in a rule that suppresses nothing.
const NO_SUPPRESSION: u32 = u32::MAX;
/// The attributes that do not restrict the packets of a rule.
const UNRESTRICTING: [u16; 7] = [
    FRA_DST,
    FRA_PRIORITY,
    FRA_FWMARK,
    FRA_SUPPRESS_PREFIXLEN,
    FRA_TABLE,
    FRA_FWMASK,
    FRA_PROTOCOL,
];

/// A rule that selects a table for all packets to a network that have no mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DestinationRule {
    /// Destination addresses; `0.0.0.0/0` and `::/0` match all addresses of the family.
    pub destination: IpNetwork,
    pub table: u32,
    /// Priority; lower numbers first.
    pub priority: u32,
    /// Protocol number (`RTPROT_…`).
    pub protocol: u8,
    /// Routes of the table with this prefix length, or a shorter one, are ignored.
    pub suppressed_prefix: Option<u32>,
}

impl DestinationRule {
    /// Adds the rule after the others of its priority. Equals
    /// `ip rule add to DESTINATION table TABLE …`.
    pub fn create(&self) -> Request {
        self.request(RTM_NEWRULE, NLM_F_CREATE | NLM_F_EXCL, "create")
    }

    /// Deletes the rule. Equals `ip rule delete to DESTINATION table TABLE …`.
    pub fn delete(&self) -> Request {
        self.request(RTM_DELRULE, 0, "delete")
    }

    fn request(&self, kind: u16, flags: u16, verb: &'static str) -> Request {
        let mut message = RuleMessage::default();
        message.header.family = match self.destination {
            IpNetwork::V4(_) => AddressFamily::Inet,
            IpNetwork::V6(_) => AddressFamily::Inet6,
        };
        message.header.dst_len = self.destination.prefix();
        message.header.action = RuleAction::ToTable;
        message.attributes = vec![
            RuleAttribute::Destination(self.destination.network()),
            RuleAttribute::Table(self.table),
            RuleAttribute::Priority(self.priority),
            RuleAttribute::Protocol(RouteProtocol::from(self.protocol)),
        ];
        let suppression = self.suppressed_prefix.map(RuleAttribute::SuppressPrefixLen);
        message.attributes.extend(suppression);
        let object = format!("rule to {} with table {}", self.destination, self.table);
        Request::new(kind, flags, &message, verb, object)
    }
}

/// The rules of both families, in the order of their evaluation.
pub(crate) fn list(socket: &mut Socket) -> Result<Vec<DestinationRule>> {
    let query = emit(&RuleMessage::default());
    socket.dump(RTM_GETRULE, &query, "rules", |_, payload| parse(payload))
}

/// Parses a rule; `None` if it does not select a table, or has a condition that not all packets
/// without a mark to its destination meet.
fn parse(payload: &[u8]) -> Result<Option<DestinationRule>> {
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
    // A rule for all destinations has no `FRA_DST`.
    let Some(mut address) = unspecified_address(family) else {
        return Ok(None);
    };
    let mut table = u32::from(table);
    let mut priority = 0;
    let mut protocol = 0;
    let mut suppressed_prefix = None;
    let mut needs_mark = false;
    let mut is_restricted = source_length > 0 || tos > 0;
    try_each_attribute(ABOUT, attributes, &mut |kind, value| {
        match kind {
            FRA_DST => address = ip(value).unwrap_or(address),
            FRA_TABLE => table = number(value),
            FRA_PRIORITY => priority = number(value),
            FRA_PROTOCOL => protocol = value.first().copied().unwrap_or(0),
            FRA_SUPPRESS_PREFIXLEN => {
                suppressed_prefix = Some(number(value)).filter(|length| *length != NO_SUPPRESSION)
            }
            FRA_FWMARK => needs_mark = number(value) != 0,
            _ => {}
        }
        is_restricted |= !UNRESTRICTING.contains(&kind);
        Ok(())
    })?;
    // An inverted rule applies to the packets that fail one of its conditions. VPNs exempt their
    // own packets by `not fwmark MARK`, which all packets without a mark meet. With a destination,
    // such a rule would not select the packets to that destination alone, so it is left out.
    let is_inverted = u32::from_ne_bytes(flags) & FIB_RULE_INVERT != 0;
    let applies = if is_inverted {
        needs_mark && destination_length == 0
    } else {
        !needs_mark && !is_restricted
    };
    if action != FR_ACT_TO_TBL || !applies {
        return Ok(None);
    }
    // The kernel accepts no prefix that is longer than its address.
    let Ok(destination) = IpNetwork::new(address, destination_length) else {
        return Ok(None);
    };
    Ok(Some(DestinationRule {
        destination,
        table,
        priority,
        protocol,
        suppressed_prefix,
    }))
}
