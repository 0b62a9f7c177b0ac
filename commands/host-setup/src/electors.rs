//! Changes the electors. The local daemon spreads the change by gossip, and we poll the daemon
//! until the change is complete.
//!
//! The electors vote on which node gets which pod CIDR. A *grant* is an elector's approval of such
//! an assignment. When the elector list changes, the new electors copy the grants from the old ones
//! in a *handover*. A list is *automatic* if the nodes choose the electors themselves. The list's
//! `number` changes with every update. It encodes how many forced and ordinary changes there have
//! been, and `count_changes` decodes it.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use cli_common::output::{Failure, Result, print_error};
use hyper::Method;
use itertools::Itertools;
use local_node::api::call;
use node_api::config::Config;
use node_api::socket::electors::{ChangeState, ElectorsStatus, count_changes};
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a command waits for the handover of the grants.
pub(crate) const HANDOVER_TIMEOUT: Duration = Duration::from_secs(60);
/// Printed after a forced change of the electors.
const FORCE_WARNING: &str = "warning: the grants are rebuilt from what the nodes hold, and the subnets of absent nodes stay \
reserved. If the lost electors still run elsewhere, both parts can give away the same subnet; when they reconnect, one node loses it, \
and its containers have to be recreated.";

/// Posts a change request to the daemon's API at `path`, and waits until the handover from the old
/// electors is complete.
pub async fn change(config: &Config, path: &str) -> Result<ElectorsStatus> {
    let before = status(config).await?;
    let failure = match propose(config, path, &before).await {
        Ok(after) => return Ok(after),
        Err(failure) => failure,
    };
    // The request may have collided with an automatic change of the electors. In that case, wait
    // for the automatic change to finish, and retry once.
    match status(config).await {
        Ok(after) if was_automatic_change_running(&before, &after) => {
            let settled = wait_for_handover(config).await?;
            propose(config, path, &settled).await
        }
        // The original failure is more informative than a failed status request.
        _ => Err(failure),
    }
}

/// Whether an automatic elector change may have been running between the two status requests.
fn was_automatic_change_running(before: &ElectorsStatus, after: &ElectorsStatus) -> bool {
    let has_list_changed = after.number != before.number;
    let was_incomplete =
        before.change != ChangeState::Complete || after.change != ChangeState::Complete;
    after.automatic && (has_list_changed || was_incomplete)
}

pub async fn status(config: &Config) -> Result<ElectorsStatus> {
    call(config, Method::GET, "/electors").await
}

/// Waits until no elector change is in progress, and returns the current list.
async fn wait_for_handover(config: &Config) -> Result<ElectorsStatus> {
    let started = Instant::now();
    loop {
        let status = status(config).await?;
        if status.change == ChangeState::Complete {
            return Ok(status);
        }
        if started.elapsed() > HANDOVER_TIMEOUT {
            return Err(Failure::new(
                "the change is not complete yet: keep the old and the new electors running until `heddle electors` shows that the list is applied",
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Posts a change request to `path`, and waits for the change to finish. Fails unless the requested
/// nodes end up as the electors. `before` is the list before the change.
async fn propose(config: &Config, path: &str, before: &ElectorsStatus) -> Result<ElectorsStatus> {
    let wanted: Vec<SocketAddr> = call(config, Method::POST, path).await?;
    let status = wait_for_handover(config).await?;
    // A request with `--force` may not have needed force. Warn only if the count of forced changes
    // has gone up.
    let (forced_before, _) = count_changes(before.number);
    let (forced_after, _) = count_changes(status.number);
    if forced_after > forced_before {
        print_error(FORCE_WARNING);
    }
    let addresses = || status.electors.iter().map(|elector| &elector.address);
    if addresses().sorted().eq(wanted.iter().sorted()) {
        Ok(status)
    } else if status.number == before.number {
        Err(Failure::new(
            "the electors are unchanged, because a new one or a majority of the current ones has not answered: check that they run and show the same `heddle electors`, and repeat the command",
        ))
    } else {
        Err(Failure::new(format!(
            "another command has changed the electors to {} first: repeat this one if it still applies",
            addresses().join(", ")
        )))
    }
}
