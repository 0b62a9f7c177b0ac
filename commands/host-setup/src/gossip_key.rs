//! Replaces the gossip key on all nodes. The local daemon does the work, and we poll it until every
//! node has confirmed the new key.

use std::time::Duration;

use cli_common::output::{Failure, Result, print, print_error};
pub use gossip::AbsentNodes;
use hyper::Method;
use local_node::api::call;
use node_api::config::Config;
use node_api::socket::electors::RotationProgress;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The daemon's route for starting a gossip key rotation (POST) and reading its progress (GET).
const ROTATION: &str = "/gossip-key/rotation";

/// Removes a node, and replaces the gossip key on all the others. Nodes that are down get the new
/// key when they return.
pub(crate) async fn expel(config: &Config, node: &str) -> Result<()> {
    call::<()>(config, Method::POST, &format!("/expel/{node}")).await?;
    print(&format!("{node} is removed from the cluster"))?;
    // Rotate twice. The first request may merely finish an interrupted rotation, and the expelled
    // node knows that rotation's key.
    for _ in 0..2 {
        if let Err(failure) = rotate(config, AbsentNodes::Defer).await {
            print_error(&format!(
                "warning: {node} still knows the gossip key, and can return under another name"
            ));
            return Err(failure);
        }
    }
    Ok(())
}

/// Rotates the gossip key, and waits for all nodes to confirm. The daemon keeps the progress only
/// in memory, so if it reports `Idle` after we have started the rotation, the daemon has restarted.
pub async fn rotate(config: &Config, absent: AbsentNodes) -> Result<()> {
    let query = match absent {
        AbsentNodes::Wait => "",
        AbsentNodes::Exclude => "?force",
        AbsentNodes::Defer => "?defer",
    };
    call::<()>(config, Method::POST, &format!("{ROTATION}{query}")).await?;
    let cause = loop {
        match call(config, Method::GET, ROTATION).await? {
            RotationProgress::Running => sleep(POLL_INTERVAL).await,
            RotationProgress::Done => return Ok(()),
            RotationProgress::Stalled(nodes) => {
                break format!("no confirmation from {}", nodes.join(", "));
            }
            RotationProgress::Idle => break "the daemon has restarted".to_owned(),
        }
    };
    Err(Failure::new(format!(
        "the gossip key is not replaced yet: {cause}: repeat the command when all daemons run"
    )))
}
