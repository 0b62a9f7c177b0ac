//! Routing rules that select a table by input interface and masked packet mark.

use base::IpFamily;
use netlink_packet_route::rule::RuleAttribute;

use super::message::{self, Change, ListedRule};
use crate::error::Result;
use crate::request::Request;
use crate::socket::Socket;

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
    /// Adds the rule after the others of its priority. Equivalent to
    /// `ip rule add iif INPUT fwmark MARK/MASK table TABLE …`.
    pub fn create(&self) -> Request {
        self.request(Change::Create)
    }

    /// Deletes the rule. Equivalent to `ip rule delete iif INPUT fwmark MARK/MASK table TABLE …`.
    pub fn delete(&self) -> Request {
        self.request(Change::Delete)
    }

    fn request(&self, change: Change) -> Request {
        let mut message = message::to_table(
            self.family,
            self.table,
            Some(self.priority),
            Some(self.protocol),
        );
        message.attributes.extend([
            RuleAttribute::Iifname(self.input.clone()),
            RuleAttribute::FwMark(self.mark),
            RuleAttribute::FwMask(self.mask),
        ]);
        let object = format!("rule for mark {:#x} with table {}", self.mark, self.table);
        change.request(&message, object)
    }

    /// `None` unless the rule has an input interface and a mark. Further conditions are ignored.
    fn from_listed(rule: ListedRule) -> Option<Self> {
        if rule.mark == 0 {
            return None;
        }
        Some(Self {
            family: IpFamily::of(rule.source),
            input: rule.input?,
            mark: rule.mark,
            mask: rule.mask,
            table: rule.table,
            priority: rule.priority.unwrap_or(0),
            protocol: rule.protocol.unwrap_or(0),
        })
    }
}

/// The rules of both families, in evaluation order.
pub(crate) fn list(socket: &mut Socket) -> Result<Vec<MarkRule>> {
    message::list(socket, MarkRule::from_listed)
}
