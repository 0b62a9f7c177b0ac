//! Routing rules that select a table by the destination alone, for packets without a mark from any
//! source.

use base::IpFamily;
use ipnetwork::IpNetwork;
use netlink_packet_route::rule::RuleAttribute;

use super::message::{self, Change, ListedRule};
use crate::error::Result;
use crate::request::Request;
use crate::socket::Socket;

/// A rule that selects a table for all unmarked packets to a network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DestinationRule {
    /// Destination addresses; `0.0.0.0/0` and `::/0` match all addresses of the family.
    pub destination: IpNetwork,
    pub table: u32,
    /// Priority; lower numbers first.
    pub priority: u32,
    /// Protocol number (`RTPROT_…`).
    pub protocol: u8,
    /// Ignore the table's routes whose prefix is this long or shorter.
    pub suppressed_prefix: Option<u32>,
}

impl DestinationRule {
    /// Adds the rule after the others of its priority. Equivalent to
    /// `ip rule add to DESTINATION table TABLE …`.
    pub fn create(&self) -> Request {
        self.request(Change::Create)
    }

    /// Deletes the rule. Equivalent to `ip rule delete to DESTINATION table TABLE …`.
    pub fn delete(&self) -> Request {
        self.request(Change::Delete)
    }

    fn request(&self, change: Change) -> Request {
        let family = IpFamily::of(self.destination.ip());
        let mut message =
            message::to_table(family, self.table, Some(self.priority), Some(self.protocol));
        message.header.dst_len = self.destination.prefix();
        let attributes = &mut message.attributes;
        attributes.push(RuleAttribute::Destination(self.destination.network()));
        attributes.extend(self.suppressed_prefix.map(RuleAttribute::SuppressPrefixLen));
        let object = format!("rule to {} with table {}", self.destination, self.table);
        change.request(&message, object)
    }

    /// Returns `None` unless the rule matches every unmarked packet to its destination.
    pub(super) fn from_listed(rule: ListedRule) -> Option<Self> {
        let needs_mark = rule.mark != 0;
        let is_restricted =
            rule.source_length > 0 || rule.input.is_some() || rule.has_other_condition;
        // VPNs exempt their own packets with `not fwmark MARK`, which matches all unmarked packets.
        // If such a rule also has a destination, the inversion means that it isn't limited to that
        // destination, so we skip it.
        let applies = if rule.is_inverted {
            needs_mark && rule.destination_length == 0
        } else {
            !needs_mark && !is_restricted
        };
        if !applies || !rule.selects_table {
            return None;
        }
        Some(Self {
            destination: IpNetwork::new(rule.destination, rule.destination_length).ok()?,
            table: rule.table,
            priority: rule.priority.unwrap_or(0),
            protocol: rule.protocol.unwrap_or(0),
            suppressed_prefix: rule.suppressed_prefix,
        })
    }
}

/// The rules of both families, in evaluation order.
pub(crate) fn list(socket: &mut Socket) -> Result<Vec<DestinationRule>> {
    message::list(socket, DestinationRule::from_listed)
}
