//! The token issuer's interface to gossip, for checking and admitting a host that presents a token.

use std::time::Duration;

use gossip::{Newcomer, Predecessor, PublicKey};
use node_api::Problem;

use super::api::{GossipRequest, ask};
use crate::core::State;
use crate::membership::source::KeyStatus;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What the cluster knows about the key of a host that presents itself as the node `name`.
///
/// # Errors
/// If gossip does not run.
pub async fn identify(state: &State, name: &str, key: PublicKey) -> Result<KeyStatus, Problem> {
    ask(state, |to| {
        GossipRequest::Identify(name.to_owned(), key, to)
    })
    .await
}

/// Tests whether the members that a newcomer would replace still answer, which takes up to five
/// seconds.
///
/// # Errors
/// If gossip does not run.
pub async fn examine(state: &State, newcomer: &Newcomer) -> Result<Predecessor, Problem> {
    ask(state, |to| GossipRequest::Examine(newcomer.clone(), to)).await?;
    loop {
        let result = ask(state, |to| {
            GossipRequest::ShowPredecessor(newcomer.clone(), to)
        })
        .await?;
        if let Some(predecessor) = result {
            return Ok(predecessor);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Lets an examined newcomer replace the members that did not answer.
///
/// # Errors
/// If gossip does not run.
pub async fn admit(state: &State, newcomer: Newcomer) -> Result<(), Problem> {
    ask(state, |to| GossipRequest::Admit(newcomer, to)).await
}
