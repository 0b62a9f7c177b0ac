//! Routing rules that tell unmarked packets apart by more than their destination, or that do
//! something else than select a table.

use ipnetwork::IpNetwork;

use super::DestinationRule;
use super::message::{self, ListedRule};
use crate::error::Result;
use crate::socket::Socket;

/// The packets that such a rule may match at most.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SelectiveRule {
    pub priority: u32,
    pub source: IpNetwork,
    pub destination: IpNetwork,
    /// The name of the input interface.
    pub input: Option<String>,
}

impl SelectiveRule {
    fn from_listed(rule: ListedRule) -> Option<Self> {
        let is_inverted = rule.is_inverted;
        let needs_mark = rule.mark != 0 && !is_inverted;
        let network =
            |address, length| IpNetwork::new(address, if is_inverted { 0 } else { length }).ok();
        let selective = Self {
            priority: rule.priority.unwrap_or(0),
            source: network(rule.source, rule.source_length)?,
            destination: network(rule.destination, rule.destination_length)?,
            input: rule.input.clone().filter(|_| !is_inverted),
        };
        (!needs_mark && DestinationRule::from_listed(rule).is_none()).then_some(selective)
    }
}

pub(crate) fn list(socket: &mut Socket) -> Result<Vec<SelectiveRule>> {
    let rules = message::list_all(socket)?.into_iter();
    Ok(rules.filter_map(SelectiveRule::from_listed).collect())
}
