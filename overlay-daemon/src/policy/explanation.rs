//! What this feature tells the flow recorder about a connection: its pods and the deciding
//! policies. The policy thread itself answers, so neither rules nor pods have to be copied.

use std::sync::Arc;

use flows::{Outcome, Reason, Sighting};
use policy::{Lookup, Protocol, RuleSet};
use tokio::sync::oneshot;

#[derive(Debug)]
pub(super) struct ExplanationRequest {
    pub sightings: Arc<[Sighting]>,
    pub reply: oneshot::Sender<Vec<Explanation>>,
}

/// A connection's pods, and what the current rules say about it.
#[derive(Debug, Default)]
pub struct Explanation {
    /// Who had the source address.
    pub client: Owner,
    /// Who had the destination address.
    pub server: Owner,
    /// Empty if no policy applies, or if the rules contradict the outcome because they have changed
    /// since.
    pub reason: Reason,
    /// What the client resolved through DNS.
    pub dns: Option<Arc<Lookup>>,
    /// Whether the client and the server are admitted pods or containers of this node.
    pub are_admitted: [bool; 2],
}

/// Who had an address at some time.
#[derive(Debug, Default)]
pub enum Owner {
    /// A Kubernetes pod.
    Pod(Arc<flows::Pod>),
    /// A local container outside Kubernetes, identified only by its lease.
    Container,
    /// No pod had the address, the pod is not watched, or there are several candidates.
    #[default]
    Unknown,
}

/// The policies that decide a sighting, given the domain `names` that its client has resolved to
/// the server. Empty if the current rules would not give the observed outcome.
pub(super) fn reason(rules: &RuleSet, sighting: &Sighting, names: &[Arc<str>]) -> Reason {
    let protocol = Protocol::from_number(sighting.protocol);
    let decision = rules.decide_named(
        sighting.client,
        sighting.server,
        names,
        protocol,
        sighting.port,
    );
    let is_confirmed = match sighting.outcome {
        Outcome::Allowed => decision.is_allowed(),
        Outcome::Policy => !decision.is_allowed(),
        // Policies don't decide on a server's SYN-ACK, or on a packet dropped by a guard.
        Outcome::Accepted | Outcome::Guard(_) => false,
    };
    if is_confirmed {
        Reason::from(&decision)
    } else {
        Reason::default()
    }
}
