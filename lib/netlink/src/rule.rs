//! Routing policy rules, which select a routing table: [`SourceRule`] by source address,
//! [`DestinationRule`] by destination address, [`MarkRule`] by packet mark.

mod destination;
mod mark;
pub(crate) mod message;
mod selective;

use base::IpFamily;
use ipnetwork::IpNetwork;
use netlink_packet_route::rule::RuleAttribute;

pub use self::destination::DestinationRule;
pub(crate) use self::destination::list as list_by_destination;
pub use self::mark::MarkRule;
pub(crate) use self::mark::list as list_by_mark;
use self::message::{Change, ListedRule};
pub use self::selective::SelectiveRule;
pub(crate) use self::selective::list as list_selective;
use crate::error::Result;
use crate::request::Request;
use crate::socket::Socket;

/// A rule that selects a table by the source address, existing or new.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceRule {
    /// Source addresses; `0.0.0.0/0` and `::/0` match all addresses of the family.
    pub source: IpNetwork,
    pub table: u32,
    /// Priority; lower numbers come first. `None` puts the rule before all existing ones except the
    /// `local` table's.
    pub priority: Option<u32>,
    /// Protocol number (`RTPROT_…`, as for routes; Linux 4.17).
    pub protocol: Option<u8>,
}

impl SourceRule {
    /// Adds the rule; fails if an identical one exists. Equivalent to
    /// `ip rule add from SOURCE table TABLE [priority N] [protocol P]`.
    pub fn create(&self) -> Request {
        self.request(Change::Create)
    }

    /// Deletes the rule. Equivalent to `ip rule delete from SOURCE table TABLE …`.
    pub fn delete(&self) -> Request {
        self.request(Change::Delete)
    }

    fn request(&self, change: Change) -> Request {
        let family = IpFamily::of(self.source.ip());
        let mut message = message::to_table(family, self.table, self.priority, self.protocol);
        message.header.src_len = self.source.prefix();
        if self.source.prefix() > 0 {
            let source = RuleAttribute::Source(self.source.network());
            message.attributes.push(source);
        }
        let object = format!("rule from {} to table {}", self.source, self.table);
        change.request(&message, object)
    }

    /// Ignores the conditions other than the source address.
    fn from_listed(rule: ListedRule) -> Option<Self> {
        Some(Self {
            source: IpNetwork::new(rule.source, rule.source_length).ok()?,
            table: rule.table,
            priority: rule.priority,
            protocol: rule.protocol,
        })
    }
}

/// The IPv4 and IPv6 rules that select a table.
pub(crate) fn list(socket: &mut Socket) -> Result<Vec<SourceRule>> {
    message::list(socket, SourceRule::from_listed)
}
