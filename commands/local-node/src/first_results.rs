//! Waits for a daemon that has just started to find out which peers it reaches, so that `heddle
//! doctor` and `upgrade` can gate a rolling upgrade.

use std::path::Path;
use std::time::Duration;

use node_api::status::{About, Peer, PeerState, PendingEncryption, Received, Status};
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
    let mut response = Ok(client::get(run_dir, "/status").await?);
    // Keep polling after an error: requests fail while the daemon reloads to start its tunnels.
    while !response.as_ref().is_ok_and(is_settled) && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        response = client::get(run_dir, "/status").await;
    }
    response
}

fn is_settled(status: &Status) -> bool {
    // A starting daemon may not know its peers yet.
    let is_starting = !status.ready && status.problems.is_empty();
    !is_starting && !expects_handshake(status) && status.peers.values().all(has_result)
}

/// Whether the unencrypted path to some peer is about to switch to WireGuard. Returns false once
/// the daemon warns that handshakes are taking too long.
fn expects_handshake(status: &Status) -> bool {
    let is_under_way = |peer: &Peer| match peer.pending_encryption {
        Some(PendingEncryption::OwnKey) => status.tunnel_obstacle().is_none(),
        Some(PendingEncryption::Handshake) => true,
        Some(PendingEncryption::PeerKey) | None => false,
    };
    let mut warnings = status.warnings.iter();
    status.peers.values().any(is_under_way)
        && !warnings.any(|warning| warning.about == About::HANDSHAKES)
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
    use node_api::Severity;
    use node_api::status::Warning;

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
    fn first_handshake_is_waited_for_until_the_daemon_warns() {
        let mut status = with_peer(PeerState::Established, None);
        let peer = status.peers.get_mut("n2").unwrap();
        peer.pending_encryption = Some(PendingEncryption::Handshake);
        assert!(!is_settled(&status));
        let warning = Warning::new(About::HANDSHAKES, Severity::Warning, "", "");
        status.warnings.push(warning);
        assert!(is_settled(&status));
    }

    #[test]
    fn unready_daemon_is_waited_for_until_it_names_a_problem() {
        let mut status = Status::default();
        assert!(!is_settled(&status));
        status.problems.push("no uplink".to_owned());
        assert!(is_settled(&status));
    }
}
