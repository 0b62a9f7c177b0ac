//! The output of the feature, and how the status shows it.

use itertools::Itertools;
use node_api::status::Warning;
use node_api::{Problem, Severity};

use super::ABOUT;
use super::forwarding::Delivery;

/// The number of peers that a warning lists.
const LISTED_PEERS: usize = 5;

/// The state after the last pass.
#[derive(Debug, Default, PartialEq)]
pub(super) struct MulticastReport {
    /// The number of groups with a listener on this node, without link-local ones.
    pub groups: usize,
    /// Whether they are too many to be published.
    pub wants_all: bool,
    /// The number of peers that take part.
    pub peers: usize,
    pub delivery: Delivery,
    /// The peers that the device cannot reach.
    pub other_family: Vec<String>,
    pub problem: Option<Problem>,
}

impl MulticastReport {
    pub fn notes(&self) -> impl Iterator<Item = String> {
        let flooding = match self.delivery {
            Delivery::Listeners => None,
            Delivery::AllWithoutMdb => Some("the kernel has no MDB for VXLAN (Linux 6.4)"),
            Delivery::AllAboveLimit => Some("they have too many groups together"),
        };
        let sent = flooding.map(|reason| {
            format!("multicast is sent to all peers, also to those without a listener: {reason}")
        });
        let received = self.wants_all.then(|| {
            let groups = self.groups;
            format!("this node receives all multicast: its {groups} groups are too many to publish")
        });
        sent.into_iter().chain(received)
    }

    pub fn warnings(&self) -> impl Iterator<Item = Warning> {
        let warning =
            |text: String, remedy: String| Warning::new(ABOUT, Severity::Error, text, remedy);
        let failed = self.problem.clone().map(|problem| {
            let text = format!("multicast between nodes may not work: {}", problem.cause);
            let other = || "correct this, or set \"multicast\" to false".to_owned();
            warning(text, problem.remedy.unwrap_or_else(other))
        });
        let unreachable = (!self.other_family.is_empty()).then(|| {
            let names = self.other_family.iter().take(LISTED_PEERS).join(", ");
            warning(
                format!("multicast does not reach peers without an IPv4 address on the underlay: {names}"),
                "give all nodes such an address, or none".to_owned(),
            )
        });
        failed.into_iter().chain(unreachable)
    }
}
