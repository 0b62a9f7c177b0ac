//! Classifies a host that has a valid token: a new node, a reinstalled member, or a member that
//! lacks the gossip key.

use std::net::IpAddr;

use gossip::{Naming, Newcomer, Predecessor};
use node_api::Problem;

use super::messages::{AdmittedAs, JoinRequest, Refusal};
use crate::core::State;
use crate::membership::gossip::newcomers;
use crate::membership::source::{KeyStatus, Membership};

/// Classifies the host that sent `request` from `source`. This can take a few seconds and has no
/// side effects.
pub(super) async fn examine(
    state: &State,
    request: &JoinRequest,
    source: IpAddr,
) -> Result<AdmittedAs, Refusal> {
    let name = &request.node_name;
    let failed = |problem: Problem| {
        tracing::warn!(node = name, %source, "cannot admit node {name}: {problem}");
        Refusal::IssuerFailed
    };
    // Only a host that still has a node's state presents a key.
    if let Some(key) = request.node_key {
        let status = newcomers::identify(state, name, key)
            .await
            .map_err(failed)?;
        match status {
            KeyStatus::Member => return Ok(AdmittedAs::Member),
            KeyStatus::Unknown => return Err(Refusal::UnknownNode),
            // A node that has left or was removed can return, and is examined like any new host.
            KeyStatus::Removed => {}
        }
    }
    // The predecessor is the member that has the host's name.
    let predecessor = newcomers::examine(state, &newcomer(request, source)).await;
    match predecessor.map_err(failed)? {
        Predecessor::Gone => Ok(AdmittedAs::Successor),
        Predecessor::Namesake => Err(Refusal::NameInUse),
        Predecessor::Running if !is_at(state, name, source) => Err(Refusal::NameInUse),
        // The daemon of a host that joins again may still run.
        Predecessor::Running | Predecessor::None => Ok(AdmittedAs::New),
    }
}

/// The host as gossip sees it: its name, and its address unless it is behind NAT.
pub(super) fn newcomer(request: &JoinRequest, source: IpAddr) -> Newcomer {
    // A NAT router's address is shared by its whole site, so it doesn't identify the host.
    let local = request.connection.local;
    Newcomer {
        name: request.node_name.clone(),
        address: (local == source).then_some(source),
        naming: if request.is_host_name {
            Naming::HostName { source, local }
        } else {
            Naming::Chosen
        },
    }
}

/// Whether the member with this name has this underlay address.
fn is_at(state: &State, name: &str, address: IpAddr) -> bool {
    let membership = state.watch::<Membership>();
    let membership = membership.borrow();
    let mut nodes = membership.nodes.iter();
    nodes.any(|node| node.name == name && node.endpoints.contains(&address))
}
