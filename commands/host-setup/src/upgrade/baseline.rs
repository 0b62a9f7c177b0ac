//! The *baseline* records whether a node was ready before an upgrade, and which peers it reached.
//! The upgrade succeeds only once the node meets its baseline again.

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

use cli_common::output::{Failure, Result};
use cni::files::{self, Durability, Limit};
use itertools::Itertools;
use local_node::api;
use node_api::config::Config;
use node_api::state_files::UPGRADE;
use node_api::status::Status;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of lost peers to list in the error message.
const LISTED_PEERS: usize = 5;

/// The baseline is saved to a file before the binaries are replaced, and the file is removed when
/// the upgrade succeeds. Without the file, a rerun would assume that the peers lost in the upgrade
/// had been down all along.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Baseline {
    pub ready: bool,
    pub peers: BTreeSet<String>,
    /// Whether the daemon ran outside heddle.service, so that the operator has to restart it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_outside_unit: bool,
}

impl Baseline {
    /// Loads the baseline that an unfinished upgrade has saved, if any.
    pub fn load(config: &Config) -> Result<Option<Self>> {
        let path = UPGRADE.path(&config.state_dir);
        files::read_json(&path, Limit::Large).map_err(|error| {
            Failure::new(format!(
                "cannot read {} ({error}): delete it, and check `heddle peers` after the upgrade",
                path.display()
            ))
        })
    }

    pub fn save(&self, config: &Config) -> Result<()> {
        let path = UPGRADE.path(&config.state_dir);
        files::replace(&path, &serde_json::to_vec(self)?, 0o600, Durability::Fsync)
            .map_err(|error| Failure::new(format!("cannot write {}: {error}", path.display())))
    }

    pub fn remove(config: &Config) -> Result<()> {
        let path = UPGRADE.path(&config.state_dir);
        files::remove(&path)
            .map_err(|error| Failure::new(format!("cannot remove {}: {error}", path.display())))
    }

    /// The time since the baseline was saved; zero if that is unknown, or the clock was set back.
    pub fn age(config: &Config) -> Duration {
        let file = fs::metadata(UPGRADE.path(&config.state_dir));
        let saved = file.and_then(|file| file.modified()).ok();
        saved
            .and_then(|time| time.elapsed().ok())
            .unwrap_or_default()
    }

    /// The node's readiness and reachable peers according to `status`.
    pub fn of(status: &Status) -> Self {
        Self {
            ready: status.ready,
            peers: status.established_peers().cloned().collect(),
            is_outside_unit: false,
        }
    }

    /// Adds the requirements of `other`.
    pub fn extend(&mut self, other: &Self) {
        self.ready |= other.ready;
        self.peers.extend(other.peers.iter().cloned());
    }

    /// Polls the daemon until its status meets the baseline, and returns that status. Fails after
    /// `timeout`.
    pub async fn wait(&self, config: &Config, timeout: Duration) -> Result<Status> {
        let deadline = Instant::now() + timeout;
        loop {
            let cause = match api::status(config).await {
                Ok(status) => match self.shortfall(&status) {
                    None => return Ok(status),
                    Some(cause) => cause,
                },
                Err(_) => "the new daemon does not respond: see `journalctl -u heddle`".to_owned(),
            };
            if Instant::now() >= deadline {
                return Err(Failure::new(format!(
                    "the upgrade is unfinished after {} s: {cause}",
                    timeout.as_secs()
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// A message that says how the node falls short of the baseline, and what to do about it.
    /// `None` if the node meets the baseline.
    fn shortfall(&self, status: &Status) -> Option<String> {
        let node = &status.node;
        if self.ready && !status.ready {
            let problem = status.problems.first();
            let problem = problem.map_or("run `heddle doctor`", String::as_str);
            return Some(format!("{node} is not ready: {problem}"));
        }
        if is_about_to_reload(status) {
            return Some(format!(
                "{node} has not started WireGuard: run `heddle doctor`"
            ));
        }
        let reached = status.established_peers().cloned().collect();
        let lost = self.peers.difference(&reached).collect_vec();
        if lost.is_empty() {
            return None;
        }
        let names = base::short_list(lost, LISTED_PEERS);
        Some(format!(
            "{node} no longer reaches {names}: fix what `heddle doctor` reports and run `heddle upgrade` again, or add --no-peer-check if the upgrade is not the cause"
        ))
    }
}

/// Whether the daemon is about to reload itself to start WireGuard. The upgrade waits for the
/// reload, because the switch to WireGuard may make a peer unreachable.
fn is_about_to_reload(status: &Status) -> bool {
    let mut peers = status.peers.values();
    status.ready
        && status.encryption.is_none()
        && status.tunnel_obstacle().is_none()
        && peers.any(|peer| peer.encryption_reason.is_some())
}

#[cfg(test)]
mod tests {
    use node_api::status::{Peer, PeerState, TrustState};

    use super::*;

    fn status(ready: bool, peers: &[(&str, PeerState)]) -> Status {
        let mut status = Status {
            node: "n1".into(),
            ready,
            ..Status::default()
        };
        for &(name, state) in peers {
            let peer = Peer {
                state,
                ..Peer::default()
            };
            status.peers.insert(name.into(), peer);
        }
        status
    }

    /// The previous release reads and writes the same file.
    #[test]
    fn file_format_is_stable() {
        let json = include_str!("../../../../tests/fixtures/releases/d0feab5c/upgrade.json");
        let baseline: Baseline = serde_json::from_str(json).unwrap();
        assert_eq!(serde_json::to_string(&baseline).unwrap(), json);
    }

    #[test]
    fn upgrade_waits_for_the_reload_that_starts_wireguard() {
        let mut status = status(true, &[("n2", PeerState::Established)]);
        let baseline = Baseline::of(&status);
        status.trust = Some(TrustState::default());
        assert_eq!(baseline.shortfall(&status), None);

        status.peers.get_mut("n2").unwrap().encryption_reason = Some("public".into());
        let shortfall = baseline.shortfall(&status).unwrap();
        assert!(shortfall.starts_with("n1 has not started WireGuard"));

        // WireGuard cannot start, so there is no reload to wait for.
        status.trust.as_mut().unwrap().obstacle = Some("no module".into());
        assert_eq!(baseline.shortfall(&status), None);
    }

    #[test]
    fn upgrade_requires_only_what_worked_before() {
        use PeerState::{Down, Established, Probing};

        let before = status(false, &[("n2", Established), ("n3", Down)]);
        let mut baseline = Baseline::of(&before);
        assert_eq!(baseline.shortfall(&before), None);
        for peers in [&[("n2", Probing), ("n3", Established)][..], &[]] {
            let shortfall = baseline.shortfall(&status(true, peers)).unwrap();
            assert!(shortfall.starts_with("n1 no longer reaches n2: "));
        }

        // A second upgrade attempt starts from the broken node, but must still meet the first
        // attempt's baseline.
        let broken = status(true, &[("n2", Down)]);
        baseline.extend(&Baseline::of(&broken));
        assert!(baseline.shortfall(&broken).is_some());
        baseline.peers.clear();
        assert_eq!(baseline.shortfall(&broken), None);
        assert!(baseline.shortfall(&before).unwrap().contains("not ready"));
    }
}
