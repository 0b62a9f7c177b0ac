//! The multicast feature's report, and the status notes and warnings derived from it.

use itertools::Itertools;
use node_api::status::Warning;
use node_api::{Problem, Severity};

use super::ABOUT;
use super::forwarding::Delivery;

/// Maximum number of peers to name in a warning.
const LISTED_PEERS: usize = 5;

/// The state after the last pass.
#[derive(Debug, Default, PartialEq)]
pub(super) struct MulticastReport {
    /// The number of groups with a listener on this node, without link-local ones.
    pub groups: usize,
    /// Whether those groups are too many to be published.
    pub wants_all: bool,
    /// The number of peers that take part.
    pub peers: usize,
    pub delivery: Delivery,
    /// The peers that the device cannot reach.
    pub other_family: Vec<String>,
    /// The peers that are left out because they need encryption.
    pub encrypted: Vec<String>,
    pub problem: Option<Problem>,
}

impl MulticastReport {
    /// Status notes for the cases in which multicast is sent to nodes without a listener.
    pub fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        let flooding = match self.delivery {
            Delivery::Listeners => None,
            Delivery::AllWithoutMdb => Some("the kernel has no MDB for VXLAN (Linux 6.4)"),
            Delivery::AllAboveLimit => Some("they have too many groups together"),
        };
        if let Some(reason) = flooding {
            notes.push(format!(
                "multicast is sent to all peers, also to those without a listener: {reason}"
            ));
        }
        if self.wants_all {
            let groups = self.groups;
            notes.push(format!(
                "this node receives all multicast: its {groups} groups are too many to publish"
            ));
        }
        notes
    }

    /// The warnings about a failed pass, and about peers that multicast does not reach.
    pub fn warnings(&self) -> Vec<Warning> {
        let mut warnings = Vec::new();
        if let Some(problem) = &self.problem {
            let text = format!("multicast between nodes may not work: {}", problem.cause);
            let general_remedy = "correct this, or set \"multicast\" to false";
            let remedy = problem.remedy.as_deref().unwrap_or(general_remedy);
            warnings.push(Warning::new(ABOUT, Severity::Error, text, remedy));
        }
        if !self.other_family.is_empty() {
            let names = self.other_family.iter().take(LISTED_PEERS).join(", ");
            let text = format!(
                "multicast does not reach peers without an IPv4 address on the underlay: {names}"
            );
            let remedy = "give all nodes such an address, or none";
            warnings.push(Warning::new(ABOUT, Severity::Error, text, remedy));
        }
        if !self.encrypted.is_empty() {
            let names = base::short_list(self.encrypted.iter().map(String::as_str), LISTED_PEERS);
            let text = format!("multicast does not reach peers that need encryption: {names}");
            let remedy =
                "if the network to them is private, add it to \"trusted_networks\" on all nodes";
            warnings.push(Warning::new(ABOUT, Severity::Warning, text, remedy));
        }
        warnings
    }
}
