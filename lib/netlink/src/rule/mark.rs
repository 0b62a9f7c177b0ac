//! Routing rules that select a table by some bits of the mark, for the packets of one interface.

use base::IpFamily;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::route::RouteProtocol;
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};

use super::{
    ABOUT, FR_ACT_TO_TBL, FRA_FWMARK, FRA_FWMASK, FRA_PRIORITY, FRA_PROTOCOL, FRA_TABLE,
    HEADER_LENGTH, RTM_DELRULE, RTM_GETRULE, RTM_NEWRULE,
};
use crate::attributes::{number, split_header, try_each_attribute};
use crate::error::Result;
use crate::request::{Request, emit};
use crate::route::read::unspecified_address;
use crate::socket::Socket;

/// include/uapi/linux/fib_rules.h
const FRA_IIFNAME: u16 = 3;

/// A rule that selects a table for the packets that arrive on an interface and have a mark.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MarkRule {
    pub family: IpFamily,
    /// The name of the input interface, which need not exist.
    pub input: String,
    pub mark: u32,
    /// The bits of the mark that are compared.
    pub mask: u32,
    pub table: u32,
    /// Priority; lower numbers first.
    pub priority: u32,
    /// Protocol number (`RTPROT_…`).
    pub protocol: u8,
}

impl MarkRule {
    /// Adds the rule after the others of its priority. Equals
    /// `ip rule add iif INPUT fwmark MARK/MASK table TABLE …`.
    pub fn create(&self) -> Request {
        self.request(RTM_NEWRULE, NLM_F_CREATE | NLM_F_EXCL, "create")
    }

    /// Deletes the rule. Equals `ip rule delete iif INPUT fwmark MARK/MASK table TABLE …`.
    pub fn delete(&self) -> Request {
        self.request(RTM_DELRULE, 0, "delete")
    }

    fn request(&self, kind: u16, flags: u16, verb: &'static str) -> Request {
        let mut message = RuleMessage::default();
        message.header.family = self
            .family
            .choose(AddressFamily::Inet, AddressFamily::Inet6);
        message.header.action = RuleAction::ToTable;
        message.attributes = vec![
            RuleAttribute::Iifname(self.input.clone()),
            RuleAttribute::FwMark(self.mark),
            RuleAttribute::FwMask(self.mask),
            RuleAttribute::Table(self.table),
            RuleAttribute::Priority(self.priority),
            RuleAttribute::Protocol(RouteProtocol::from(self.protocol)),
        ];
        let object = format!("rule for mark {:#x} with table {}", self.mark, self.table);
        Request::new(kind, flags, &message, verb, object)
    }
}

/// The rules of both families, in the order of their evaluation.
pub(crate) fn list(socket: &mut Socket) -> Result<Vec<MarkRule>> {
    let query = emit(&RuleMessage::default());
    socket.dump(RTM_GETRULE, &query, "rules", |_, payload| parse(payload))
}

/// Parses a rule; `None` unless it selects a table by an input interface and a mark. Further
/// conditions are ignored.
fn parse(payload: &[u8]) -> Result<Option<MarkRule>> {
    let (header, attributes) = split_header::<HEADER_LENGTH>(ABOUT, payload)?;
    let [family, _, _, _, table, _, _, action, ..] = *header;
    let Some(unspecified) = unspecified_address(family) else {
        return Ok(None);
    };
    let mut rule = MarkRule {
        family: IpFamily::of(unspecified),
        input: String::new(),
        mark: 0,
        mask: 0,
        table: table.into(),
        priority: 0,
        protocol: 0,
    };
    try_each_attribute(ABOUT, attributes, &mut |kind, value| {
        match kind {
            FRA_IIFNAME => {
                rule.input = String::from_utf8_lossy(value)
                    .trim_end_matches('\0')
                    .to_owned();
            }
            FRA_FWMARK => rule.mark = number(value),
            FRA_FWMASK => rule.mask = number(value),
            FRA_TABLE => rule.table = number(value),
            FRA_PRIORITY => rule.priority = number(value),
            FRA_PROTOCOL => rule.protocol = value.first().copied().unwrap_or(0),
            _ => {}
        }
        Ok(())
    })?;
    let is_mark_rule = action == FR_ACT_TO_TBL && rule.mark != 0 && !rule.input.is_empty();
    Ok(is_mark_rule.then_some(rule))
}
