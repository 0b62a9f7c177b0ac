//! Distinguishes the peers whose tunnel is still starting from those that are stuck.
//!
//! A node that has only plain peers doesn't run WireGuard. When it meets its first peer that needs
//! encryption, it reloads and publishes a key. Meanwhile, the two nodes have no path to each other.
//! That short gap is normal, and must not raise an alarm.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use async_util::ticks;
use node_api::status::PendingEncryption;
use tokio::sync::watch;
use tokio::time::Instant;

use super::OverlayReport;
use crate::core::publish;

/// How long a tunnel may take to start. This is enough for a reload, for the key to reach the peer,
/// and for one handshake retry. `heddle doctor` waits longer.
const START_TIME: Duration = Duration::from_secs(10);

/// The peers whose encryption has been pending for the same reason for longer than [`START_TIME`],
/// by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OverduePeers(pub BTreeMap<Arc<str>, PendingEncryption>);

/// For each peer whose encryption is pending: the reason, and the time when the peer becomes
/// overdue.
type Deadlines = BTreeMap<Arc<str>, (PendingEncryption, Instant)>;

pub(super) async fn run(
    mut reports: watch::Receiver<OverlayReport>,
    out: watch::Sender<OverduePeers>,
) -> Infallible {
    let mut waiting = Deadlines::new();
    loop {
        let now = Instant::now();
        waiting = deadlines(&reports.borrow_and_update(), &waiting, now);
        let overdue = waiting
            .iter()
            .filter(|(_, (_, deadline))| *deadline <= now)
            .map(|(name, (awaited, _))| (Arc::clone(name), *awaited));
        publish(&out, OverduePeers(overdue.collect()));
        let all = waiting.values().map(|(_, deadline)| *deadline);
        let next = all.filter(|deadline| *deadline > now).min();
        tokio::select! {
            Ok(()) = reports.changed() => {}
            () = ticks::until(next) => {}
        }
    }
}

fn deadlines(report: &OverlayReport, previous: &Deadlines, now: Instant) -> Deadlines {
    // Skip the scan of all peers if none needs encryption.
    if !report.has_untrusted_peers {
        return Deadlines::new();
    }
    let waiting = report.peers.iter().filter_map(|(name, paths)| {
        let awaited = paths.pending_encryption.or(paths.missing_key)?;
        let known = previous.get(name).filter(|(known, _)| *known == awaited);
        let entry = known.copied().unwrap_or((awaited, now + START_TIME));
        Some((Arc::clone(name), entry))
    });
    waiting.collect()
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;
    use crate::overlay::plan::PeerPaths;

    fn waiting_for(awaited: PendingEncryption) -> OverlayReport {
        let paths = PeerPaths {
            pending_encryption: Some(awaited),
            ..PeerPaths::default()
        };
        OverlayReport {
            peers: Arc::new([("n2".into(), Arc::new(paths))].into()),
            has_untrusted_peers: true,
            ..OverlayReport::default()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_progress_restarts_the_wait() {
        let (reports, input) = watch::channel(OverlayReport::default());
        let (out, overdue) = watch::channel(OverduePeers::default());
        tokio::spawn(run(input, out));
        for (awaited, is_overdue) in [
            (PendingEncryption::PeerKey, false),
            (PendingEncryption::PeerKey, true),
            (PendingEncryption::Handshake, false),
        ] {
            reports.send_replace(waiting_for(awaited));
            sleep(START_TIME * 2 / 3).await;
            assert_eq!(overdue.borrow().0.contains_key("n2"), is_overdue);
        }
    }
}
