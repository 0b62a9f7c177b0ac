//! Rules of other programs on this host that drop packets of the cluster.

use node_api::config::Config;
use node_api::status::PeerState;

use super::context::Context;
use super::problem::Problem;
use crate::firewall::{Blockade, blockades};

pub fn check(context: &mut Context) -> Option<Vec<Problem>> {
    let status = context.status.as_ref().ok();
    context.blockades = match blockades(context.config, status) {
        Ok(found) => found,
        Err(error) => return Some(vec![Problem::unreadable_rules(&error)]),
    };
    let mut peers = status.iter().flat_map(|status| status.peers.values());
    let is_connected = peers.all(|peer| peer.state == PeerState::Established);
    Some(
        context
            .blockades
            .iter()
            .map(|blockade| problem(context.config, blockade, is_connected))
            .collect(),
    )
}

/// An accept rule in our own table cannot override another table: a packet passes only if every table accepts it. A closed port is only a
/// warning while all peers are reached, because this node may be the one that connects.
fn problem(config: &Config, blockade: &Blockade, is_connected: bool) -> Problem {
    let remedy = if blockade.is_opened_by_daemon(config) {
        "heddle status: a running daemon appends rules for the pod CIDRs within a second".to_owned()
    } else {
        blockade.commands().join("; ")
    };
    if blockade.is_certain && blockade.separates_containers() {
        Problem::error(
            blockade.chain(),
            format!("{blockade}, so pods of different nodes cannot connect"),
            remedy,
        )
    } else if blockade.is_certain && blockade.separates_nodes() && !is_connected {
        Problem::error(
            blockade.chain(),
            format!("{blockade}, so other nodes cannot reach this one"),
            remedy,
        )
    } else {
        Problem::warning(blockade.chain(), blockade.to_string(), remedy)
    }
}
