//! What this node's current policies would do with a connection.

use std::net::IpAddr;

use ::flows::{Answer, Outcome, Question, Reason, Sighting};
use jiff::Timestamp;
use node_api::node_addresses;

use crate::core::State;
use crate::membership::Membership;
use crate::policy::Explainer;

/// Answers the question using this node's policies. Without policies, every connection is allowed.
pub(super) async fn of(state: &State, question: Question) -> Answer {
    let Question {
        client,
        server,
        protocol,
        port,
        ..
    } = question;
    let Some(policies) = Explainer::of(state) else {
        return Answer::Allowed(Reason::default());
    };
    // The explainer only explains observed outcomes, so ask it about both. Only the explanation for
    // the real outcome has a reason.
    let sightings = [Outcome::Allowed, Outcome::Policy].map(|outcome| Sighting {
        time: Timestamp::now(),
        client,
        server,
        protocol,
        port,
        original: None,
        outcome,
        count: 1,
    });
    let explanations = policies.explain(sightings.into()).await;
    let Some([allowed, refused]) = explanations.as_deref() else {
        return Answer::Unknown("its daemon is ending".into());
    };
    let cidrs = state.watch::<Membership>().borrow().own_cidrs.clone();
    // If an address in our pod CIDRs belongs to no admitted pod, its packets are dropped before any
    // policy applies.
    let is_pod = |address: IpAddr| {
        cidrs
            .iter()
            .any(|cidr| cidr.contains(address) && !node_addresses(*cidr).contains(&address))
    };
    for (address, is_admitted) in [client, server].into_iter().zip(allowed.are_admitted) {
        if is_pod(address) && !is_admitted {
            return Answer::NotAdmitted(address);
        }
    }
    if refused.reason == Reason::default() {
        Answer::Allowed(allowed.reason.clone())
    } else {
        Answer::Refused(refused.reason.clone())
    }
}
