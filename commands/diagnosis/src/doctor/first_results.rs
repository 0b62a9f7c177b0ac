//! Waits for a daemon that has just started to find out which peers it reaches, so that `heddle
//! doctor` can gate a rolling upgrade.

use std::path::Path;
use std::time::Duration;

use node_api::status::{Peer, PeerState, Received, Status};
use tokio::time::{Instant, sleep};

use crate::client;

/// It takes about eight seconds to get a result for a silent peer. The rest is margin for busy
/// hosts.
const MAX_WAIT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The daemon's status with fresh path MTUs, once every peer has a result or the wait has timed out.
///
/// # Errors
/// If the daemon does not respond. A stopped daemon is not waited for.
pub async fn settled_status(run_dir: &Path) -> Result<Status, client::Error> {
    let deadline = Instant::now() + MAX_WAIT;
    poll(run_dir, deadline).await?;
    // An idle daemon rarely sends large probes, so the path MTUs in its status could be outdated.
    client::measure_mtus(run_dir).await;
    // A lost peer may have gone from unreachable to suspect in the meantime.
    poll(run_dir, deadline).await
}

async fn poll(run_dir: &Path, deadline: Instant) -> Result<Status, client::Error> {
    loop {
        let status = client::get(run_dir, "/status").await?;
        if is_settled(&status) || Instant::now() >= deadline {
            return Ok(status);
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn is_settled(status: &Status) -> bool {
    // A starting daemon may not know its peers yet.
    let is_starting = !status.ready && status.problems.is_empty();
    !is_starting && status.peers.values().all(has_result)
}

fn has_result(peer: &Peer) -> bool {
    match peer.state {
        PeerState::Probing | PeerState::Suspect => false,
        PeerState::Established => peer.received_ipv6 != Some(Received::Untested),
        PeerState::Waiting | PeerState::Unreachable | PeerState::Down | PeerState::Failed => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_peer(state: PeerState, received_ipv6: Option<Received>) -> Status {
        let peer = Peer {
            state,
            received_ipv6,
            ..Peer::default()
        };
        Status {
            ready: true,
            peers: [("n2".to_owned(), peer)].into(),
            ..Status::default()
        }
    }

    #[test]
    fn only_pending_results_are_waited_for() {
        for (state, ipv6, expected) in [
            (PeerState::Probing, None, false),
            (PeerState::Suspect, None, false),
            (PeerState::Established, Some(Received::Untested), false),
            (PeerState::Established, Some(Received::None), true),
            (PeerState::Established, None, true),
            (PeerState::Unreachable, Some(Received::Untested), true),
            (PeerState::Waiting, None, true),
        ] {
            assert_eq!(is_settled(&with_peer(state, ipv6)), expected, "{state}");
        }
    }

    #[test]
    fn unready_daemon_is_waited_for_until_it_names_a_problem() {
        let mut status = Status::default();
        assert!(!is_settled(&status));
        status.problems.push("no uplink".to_owned());
        assert!(is_settled(&status));
    }
}
