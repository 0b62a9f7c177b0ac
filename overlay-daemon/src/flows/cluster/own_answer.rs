//! What the policies in force on this node would do with a connection.

use std::net::IpAddr;

use ::flows::{Answer, Outcome, Question, Reason, Sighting};
use jiff::Timestamp;
use node_api::node_addresses;

use crate::core::State;
use crate::membership::Membership;
use crate::policy::Explainer;

pub(super) async fn of(
    state: &State,
    Question {
        client,
        server,
        protocol,
        port,
        ..
    }: Question,
) -> Answer {
    let Some(policies) = Explainer::of(state) else {
        return Answer::Allowed(Reason::default());
    };
    // Only the explanation with the right outcome has a reason.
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
    let is_pod = |address: IpAddr| {
        cidrs
            .iter()
            .any(|cidr| cidr.contains(address) && !node_addresses(*cidr).contains(&address))
    };
    match [client, server]
        .into_iter()
        .zip(allowed.are_admitted)
        .find(|(address, is_admitted)| is_pod(*address) && !is_admitted)
    {
        Some((address, _)) => Answer::NotAdmitted(address),
        None if refused.reason == Reason::default() => Answer::Allowed(allowed.reason.clone()),
        None => Answer::Refused(refused.reason.clone()),
    }
}
