//! Routing policy rules, which select a routing table: [`SourceRule`] by source address,
//! [`DestinationRule`] by destination address, [`MarkRule`] by packet mark.

mod destination;
mod mark;

use ipnetwork::IpNetwork;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::route::RouteProtocol;
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};

pub use self::destination::DestinationRule;
pub(crate) use self::destination::list as list_by_destination;
pub use self::mark::MarkRule;
pub(crate) use self::mark::list as list_by_mark;
use crate::attributes::{ip, number, split_header, try_each_attribute};
use crate::error::Result;
use crate::request::{Request, emit};
use crate::route::read::unspecified_address;
use crate::socket::Socket;

const RTM_NEWRULE: u16 = 32;
const RTM_DELRULE: u16 = 33;
const RTM_GETRULE: u16 = 34;

const ABOUT: &str = "a rule";
/// Length of `struct fib_rule_hdr`.
const HEADER_LENGTH: usize = 12;

// include/uapi/linux/fib_rules.h
const FR_ACT_TO_TBL: u8 = 1;
const FRA_SRC: u16 = 2;
const FRA_PRIORITY: u16 = 6;
const FRA_FWMARK: u16 = 10;
const FRA_TABLE: u16 = 15;
const FRA_FWMASK: u16 = 16;
const FRA_PROTOCOL: u16 = 21;

/// A rule that selects a table by the source address, existing or new.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceRule {
    /// Source addresses; `0.0.0.0/0` and `::/0` match all addresses of the family.
    pub source: IpNetwork,
    pub table: u32,
    /// Priority; lower numbers first. `None`: before all existing rules except the one for the
    /// table `local`.
    pub priority: Option<u32>,
    /// Protocol number (`RTPROT_…`, as for routes; Linux 4.17).
    pub protocol: Option<u8>,
}

impl SourceRule {
    /// Adds the rule; fails if an identical one exists. Equals
    /// `ip rule add from SOURCE table TABLE [priority N] [protocol P]`.
    pub fn create(&self) -> Request {
        self.request(RTM_NEWRULE, NLM_F_CREATE | NLM_F_EXCL, "create")
    }

    /// Deletes the rule. Equals `ip rule delete from SOURCE table TABLE …`.
    pub fn delete(&self) -> Request {
        self.request(RTM_DELRULE, 0, "delete")
    }

    fn request(&self, kind: u16, flags: u16, verb: &'static str) -> Request {
        let mut message = RuleMessage::default();
        message.header.family = match self.source {
            IpNetwork::V4(_) => AddressFamily::Inet,
            IpNetwork::V6(_) => AddressFamily::Inet6,
        };
        message.header.src_len = self.source.prefix();
        message.header.action = RuleAction::ToTable;
        let attributes = &mut message.attributes;
        if self.source.prefix() > 0 {
            attributes.push(RuleAttribute::Source(self.source.network()));
        }
        // The table's number is in the attribute FRA_TABLE, because the field of the header has
        // eight bits only.
        attributes.push(RuleAttribute::Table(self.table));
        attributes.extend(self.priority.map(RuleAttribute::Priority));
        if let Some(protocol) = self.protocol {
            attributes.push(RuleAttribute::Protocol(RouteProtocol::from(protocol)));
        }
        let object = format!("rule from {} to table {}", self.source, self.table);
        Request::new(kind, flags, &message, verb, object)
    }
}

/// The IPv4 and IPv6 rules that select a table. Conditions other than the source address are
/// ignored.
pub(crate) fn list(socket: &mut Socket) -> Result<Vec<SourceRule>> {
    let message = RuleMessage::default();
    socket.dump(RTM_GETRULE, &emit(&message), "rules", |_, payload| {
        parse(payload)
    })
}

/// Parses a rule; `None` unless it is an IPv4 or IPv6 rule that selects a table.
pub(crate) fn parse(payload: &[u8]) -> Result<Option<SourceRule>> {
    let (header, attributes) = split_header::<HEADER_LENGTH>(ABOUT, payload)?;
    let [family, _, prefix_length, _, table, _, _, action, ..] = *header;
    // A rule for all sources has no `FRA_SRC`.
    let Some(mut source) = unspecified_address(family) else {
        return Ok(None);
    };
    let mut table = u32::from(table);
    let mut priority = None;
    let mut protocol = None;
    try_each_attribute(ABOUT, attributes, &mut |kind, value| {
        match kind {
            FRA_SRC => source = ip(value).unwrap_or(source),
            FRA_TABLE => table = number(value),
            FRA_PRIORITY => priority = Some(number(value)),
            FRA_PROTOCOL => protocol = value.first().copied(),
            _ => {}
        }
        Ok(())
    })?;
    if action != FR_ACT_TO_TBL {
        return Ok(None);
    }
    // The kernel accepts no prefix that is longer than its address.
    let Ok(source) = IpNetwork::new(source, prefix_length) else {
        return Ok(None);
    };
    Ok(Some(SourceRule {
        source,
        table,
        priority,
        protocol,
    }))
}
