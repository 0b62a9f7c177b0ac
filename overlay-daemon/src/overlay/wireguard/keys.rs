//! Stores this node's WireGuard keys, and rotates them without losing packets:
//!
//! 1. Both devices have the old key. On command, the second device gets a new one.
//! 2. After handshakes with all peers, the traffic uses the second device.
//! 3. After [`HANDOVER_TIME`], the first device gets the new key.
//! 4. After handshakes with all peers, the traffic uses the first device again.
//!
//! A rotation also starts when the key gets too old. The key file holds both devices' keys, so a
//! restarted daemon can resume a rotation.
//!
//! With a single device, packets would be lost while one node has switched to the new key and the
//! other hasn't. A node doesn't start a rotation while a peer is rotating, because the traffic
//! between them may be using the second device.

use std::convert::Infallible;
use std::fs;
use std::io::{self, ErrorKind};
use std::time::Duration;

use cni::files;
use netlink::wireguard::PrivateKey;
use node_api::Problem;
use node_api::config::{Config, Encryption, MembershipKind};
use node_api::host::identity;
use node_api::state_files::StateFile;
use node_api::tunnel_keys::{decode_key, encode_key};
use node_host::{host_addresses, state_file};
use rand::TryRng;
use rand::rngs::SysRng;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use super::devices::OwnKeys;
use super::encryption::TunnelSummary;
use super::pairs::KeySlot;
use crate::core::{State, state_files};
use crate::membership::OwnNode;

const FILE: StateFile = node_api::state_files::WIREGUARD_KEY;
/// Peers that have not completed a handshake within this time are probably down.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to allow for all peers to learn that they should use the other device.
const HANDOVER_TIME: Duration = Duration::from_secs(10);
/// A peer that has not completed its rotation within this time is probably down.
const PEER_ROTATION_TIMEOUT: Duration = Duration::from_secs(120);
/// How often to check the key's age. The first check happens after [`HANDOVER_TIME`], once the
/// peers are known.
const AGE_CHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// How long to wait before retrying a failed write of the key file.
const RETRY_DELAY: Duration = Duration::from_secs(60);
const SECONDS_PER_DAY: u64 = 86_400;
const FIRST: usize = KeySlot::First.position();
const SECOND: usize = KeySlot::Second.position();

/// Loads the keys, or creates them on first start. Returns `None` if encryption is off. A damaged
/// file is set aside and a new key generated, which peers then learn from this node.
pub fn load_keys(config: &Config) -> Result<Option<OwnKeys>, Problem> {
    if config.encryption == Encryption::Off {
        return Ok(None);
    }
    let path = FILE.path(&config.state_dir);
    let text = match files::read_text(&path) {
        Ok(text) => text,
        // A file that is missing or not text contains no key, so a new one is created below.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData) => {
            String::new()
        }
        Err(error) => return Err(file_problem(config, &error)),
    };
    // A cloned node needs its own key. With static membership, the key is listed in `nodes_file`,
    // so replacing it is up to the administrator.
    let is_copied = config.membership != MembershipKind::Static
        && identity::is_copied(&config.state_dir, &config.node_name, host_addresses);
    let stored: Option<Vec<_>> = if is_copied {
        None
    } else {
        text.lines().map(decode_key).collect()
    };
    // The file has one line, or one per device during a rotation.
    let private = match stored.as_deref() {
        Some([key]) => [*key, *key],
        Some([first, second]) => [*first, *second],
        _ => {
            // `set_aside` does nothing for a missing or empty file, as at the first start.
            if !is_copied {
                state_file::set_aside(&path, "it contains no key");
            }
            let key = new_key(config)?;
            [key, key]
        }
    };
    let keys = OwnKeys {
        private: private.map(PrivateKey),
        uses_second: false,
    };
    let content = file_content(&keys);
    if content != text {
        state_files::write_blocking(&path, content.as_bytes())
            .map_err(|error| file_problem(config, &error))?;
    }
    Ok(Some(keys))
}

/// The key's age in whole days, based on the file's modification time. Returns `None` if the file
/// is inaccessible or its timestamp is in the future.
pub fn key_age_days(config: &Config) -> Option<u64> {
    let file = match fs::metadata(FILE.path(&config.state_dir)) {
        Ok(file) => file,
        Err(error) => {
            debug!(%error, "the age of the WireGuard key is unknown");
            return None;
        }
    };
    // Linux always provides the modification time, and `elapsed` only fails if it is in the future.
    let written = file.modified().ok()?;
    let age = written.elapsed().ok()?;
    Some(age.as_secs() / SECONDS_PER_DAY)
}

fn new_key(config: &Config) -> Result<[u8; 32], Problem> {
    let mut key = [0; 32];
    let filled = SysRng.try_fill_bytes(&mut key);
    filled.map_err(|error| file_problem(config, &io::Error::other(error)))?;
    Ok(key)
}

/// The content of the key file: one line for each device, or one for both if their keys are equal.
fn file_content(keys: &OwnKeys) -> String {
    let [first, second] = keys.private.each_ref().map(|key| encode_key(&key.0) + "\n");
    if first == second {
        first
    } else {
        first + &second
    }
}

async fn store(config: &Config, keys: &OwnKeys) -> Result<(), Problem> {
    state_files::write(FILE.path(&config.state_dir), file_content(keys).into())
        .await
        .map_err(|error| file_problem(config, &error))
}

fn file_problem(config: &Config, error: &io::Error) -> Problem {
    let path = FILE.path(&config.state_dir);
    Problem::new(
        path.display(),
        format!("cannot read or write the key: {error}"),
    )
}

/// A request from `heddle rotate-key`.
#[derive(Debug)]
pub(super) struct RotateKey;

/// Passes the keys to the reconciler, and the public ones to the membership source.
pub(super) fn publish(state: &State, keys: &OwnKeys) {
    state.output().send_replace(Some(keys.clone()));
    state
        .shared::<OwnNode>()
        .tunnel_keys
        .send_replace(Some(keys.public()));
}

/// Rotates the keys on each command, and whenever they are `key_rotation_days` old.
pub(super) async fn replace_keys(
    config: Config,
    state: State,
    mut keys: OwnKeys,
    mut commands: mpsc::Receiver<RotateKey>,
) -> Infallible {
    let config = &config;
    let mut tunnels = state.watch::<Option<TunnelSummary>>();
    loop {
        // If the keys differ, a previous daemon started a rotation, so resume it immediately.
        if keys.private[FIRST] == keys.private[SECOND] {
            tokio::select! {
                Some(RotateKey) = commands.recv() => {}
                () = wait_until_expired(config) => {}
            }
            wait_for_rotating_peers(&mut tunnels).await;
            keys.private[SECOND] = PrivateKey(retry(|| async { new_key(config) }).await);
            retry(|| store(config, &keys)).await;
        }
        info!("replacing the WireGuard key");
        publish(&state, &keys);
        wait_for_handshakes(&mut tunnels, &keys, KeySlot::Second).await;
        info!("moving the traffic to the second WireGuard device");
        keys.uses_second = true;
        publish(&state, &keys);
        sleep(HANDOVER_TIME).await;
        info!("replacing the key of the first WireGuard device");
        keys.private[FIRST] = keys.private[SECOND].clone();
        retry(|| store(config, &keys)).await;
        publish(&state, &keys);
        wait_for_handshakes(&mut tunnels, &keys, KeySlot::First).await;
        info!("moving the traffic to the first WireGuard device");
        keys.uses_second = false;
        publish(&state, &keys);
        sleep(HANDOVER_TIME).await;
        info!("the WireGuard key has been replaced");
    }
}

/// Waits until no peer is rotating its key, because traffic to such a peer may be using the second
/// device. Two nodes that start at the same time don't interfere: neither proceeds until it has
/// completed a handshake with the other's new key.
async fn wait_for_rotating_peers(tunnels: &mut watch::Receiver<Option<TunnelSummary>>) {
    let has_none = |tunnels: &Option<TunnelSummary>| {
        tunnels
            .as_ref()
            .is_none_or(|tunnels| !tunnels.has_rotating_peer)
    };
    // On timeout, assume that the peer is down and proceed without it.
    let _ = timeout(PEER_ROTATION_TIMEOUT, tunnels.wait_for(has_none)).await;
}

/// Waits until the key is `key_rotation_days` old. Never returns if that setting is 0, and keeps
/// waiting while the age is unknown.
async fn wait_until_expired(config: &Config) {
    let limit = u64::from(config.key_rotation_days);
    sleep(HANDOVER_TIME).await;
    while limit == 0 || key_age_days(config).is_none_or(|age| age < limit) {
        sleep(AGE_CHECK_INTERVAL).await;
    }
}

/// Retries a step until it succeeds, for example while the disk is full. The current keys keep
/// working in the meantime.
async fn retry<T, F: Future<Output = Result<T, Problem>>>(step: impl Fn() -> F) -> T {
    loop {
        match step().await {
            Ok(result) => return result,
            Err(problem) => warn!("the replacement of the WireGuard key is delayed: {problem}"),
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Waits until the device that just got a new key has completed a handshake with every peer.
async fn wait_for_handshakes(
    tunnels: &mut watch::Receiver<Option<TunnelSummary>>,
    keys: &OwnKeys,
    slot: KeySlot,
) {
    let public = keys.public();
    let is_complete = |tunnels: &Option<TunnelSummary>| {
        tunnels.as_ref().is_some_and(|tunnels| {
            tunnels.own_keys == public && !tunnels.lacks_handshakes[slot.position()]
        })
    };
    // On timeout, assume that the remaining peers are down and proceed without them.
    let _ = timeout(HANDSHAKE_TIMEOUT, tunnels.wait_for(is_complete)).await;
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    const RELEASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/fixtures/releases");

    #[test]
    fn recorded_keys_are_loaded() {
        let settings = "membership = \"static\"\ncluster_cidrs = [\"10.32.0.0/12\"]\n\
                        encryption = \"required\"";
        let file = Path::new("heddle.toml");
        let mut config = Config::parse(settings, file, toml::Table::new(), host_addresses).unwrap();
        let state_dir = tempfile::tempdir().unwrap();
        config.state_dir = state_dir.path().into();
        let recordings = fs::read_dir(RELEASES).unwrap();
        let files = recordings.map(|recording| FILE.path(&recording.unwrap().path()));
        let files: Vec<_> = files.filter(|file| file.exists()).collect();
        assert!(!files.is_empty());
        for file in files {
            fs::copy(&file, FILE.path(&config.state_dir)).unwrap();
            let keys = load_keys(&config).unwrap().unwrap();
            assert_eq!(file_content(&keys), fs::read_to_string(file).unwrap());
        }
    }
}
