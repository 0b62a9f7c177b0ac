//! Finds nodes whose release is no longer supported.

use super::context::{Context, wait_for};
use super::problem::NodeProblem;
use crate::cluster::{TooOld, peer_versions};

/// Warns about nodes that are too old, and returns `None` if there are none. Peers that don't
/// respond are ignored, because the `paths` check and `heddle cluster status` report them.
pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let status = context.daemon_status()?;
    // The query fails if this node lacks its overlay address. Other checks report that, so ignore
    // the error.
    let peers = wait_for(peer_versions(status, context.config.probe_port));
    let peers = peers.flatten().unwrap_or_default();
    let own = (status.node.as_str(), status.version.as_str());
    let others = peers
        .iter()
        .map(|(name, version)| (*name, version.as_str()));
    let too_old = TooOld::find([own].into_iter().chain(others))?;
    Some(vec![NodeProblem::warning(
        "Heddle",
        too_old.to_string(),
        TooOld::remedy(),
    )])
}
