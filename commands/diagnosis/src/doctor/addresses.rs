//! Whether this node has the addresses that the cluster expects, and sends unencrypted packets from
//! an address that a new node would not choose.

use overlay_daemon::inspect;

use super::context::Context;
use super::daemon;
use super::problem::NodeProblem;

pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let mut problems = daemon::addresses(context).unwrap_or_default();
    problems.extend(private_beside_public(context));
    (!problems.is_empty()).then_some(problems)
}

/// Warns if the node trusts a private network on an interface that leads to the internet with a
/// public address. Providers often share such a network among their customers.
fn private_beside_public(context: &mut Context) -> Option<NodeProblem> {
    let config = context.config;
    let is_deliberate = config.underlay_network().is_some()
        || config.trusted_networks.is_some()
        || context.has_kubernetes();
    if is_deliberate || context.daemon_status().is_none() {
        return None;
    }
    // The `daemon` check reports a missing uplink.
    let uplink = inspect::uplink(&mut context.route, config).ok()?;
    let public = uplink.public_choice?;
    let private = uplink.endpoints.first()?;
    Some(NodeProblem::warning(
        uplink.name,
        format!(
            "it has the public address {public}, but this node uses {private}, and so does not encrypt"
        ),
        format!(
            "if others share that private network: heddle config set --force underlay {public}; otherwise: heddle config set underlay {private}"
        ),
    ))
}
