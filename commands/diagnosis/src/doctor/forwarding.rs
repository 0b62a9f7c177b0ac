//! Finds other programs' firewall rules on this host that drop cluster traffic.

use local_node::firewall::{Blockade, blockades};
use local_node::workload;
use node_api::config::Config;
use node_api::status::PeerState;

use super::context::Context;
use super::problem::NodeProblem;

/// Reports the blockades, and stores them in the context for the `paths` check.
pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    if context.is_on_standby() {
        return None;
    }
    context.blockades = match blockades(context.config, context.daemon_status()) {
        Ok(found) => found,
        Err(error) => return Some(vec![NodeProblem::unreadable_rules(&error)]),
    };
    let is_connected = context.daemon_status().is_none_or(|status| {
        status
            .peers
            .values()
            .all(|peer| peer.state == PeerState::Established)
    });
    let problems = context
        .blockades
        .iter()
        .map(|blockade| problem(context.config, blockade, is_connected));
    Some(problems.collect())
}

/// Describes a blockade. The remedy changes the foreign chain: an accept rule in our own table
/// would not help, because a packet passes only if every table accepts it.
///
/// `is_connected` says that no peer is known to be out of reach. A closed port is then only a
/// warning, because this node may be the one that connects.
fn problem(config: &Config, blockade: &Blockade, is_connected: bool) -> NodeProblem {
    let workload = workload(config);
    let remedy = if blockade.is_opened_by_daemon(config) {
        "heddle status: a running daemon appends rules for the nodes' subnets within a second"
            .to_owned()
    } else {
        blockade.commands(config).join("; ")
    };
    if blockade.is_certain && blockade.separates_containers() {
        NodeProblem::error(
            blockade.chain(),
            format!("{blockade}, so {workload}s of different nodes cannot connect"),
            remedy,
        )
    } else if blockade.is_certain && blockade.separates_nodes() && !is_connected {
        NodeProblem::error(
            blockade.chain(),
            format!("{blockade}, so other nodes cannot reach this one"),
            remedy,
        )
    } else {
        NodeProblem::warning(blockade.chain(), blockade.to_string(), remedy)
    }
}
