//! Stores this node's WireGuard key, and replaces it on command or when it is too old.

use std::convert::Infallible;
use std::fs;
use std::io::{self, ErrorKind};
use std::time::Duration;

use cni::files;
use netlink::wireguard::PrivateKey;
use node_api::config::{Config, MembershipKind};
use node_api::host::identity;
use node_api::state_files::StateFile;
use node_api::tunnel_keys::{decode_key, encode_key};
use node_api::{Problem, TunnelKeys};
use node_host::{host_addresses, state_file};
use rand::TryRng;
use rand::rngs::SysRng;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tracing::{debug, info, warn};

use super::devices::OwnKey;
use crate::core::{State, state_files};
use crate::membership::OwnNode;

const FILE: StateFile = node_api::state_files::WIREGUARD_KEY;
/// How often to check the key's age.
const AGE_CHECK_INTERVAL: Duration = Duration::from_secs(3600);
const SECONDS_PER_DAY: u64 = 86_400;

/// Loads the key, or creates it on first start. A damaged file is set aside and a new key
/// generated, which peers then learn from this node.
pub fn load_key(config: &Config) -> Result<OwnKey, Problem> {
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
    let key = match stored.as_deref() {
        // A rotation of the previous release adds a line for a key that is not yet in use.
        Some([key] | [key, _]) => OwnKey(PrivateKey(*key)),
        _ => {
            // `set_aside` does nothing for a missing or empty file, as at the first start.
            if !is_copied {
                state_file::set_aside(&path, "it contains no key");
            }
            new_key(config)?
        }
    };
    let content = file_content(&key);
    if content != text {
        state_files::write_blocking(&path, content.as_bytes())
            .map_err(|error| file_problem(config, &error))?;
    }
    Ok(key)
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

fn new_key(config: &Config) -> Result<OwnKey, Problem> {
    let mut key = [0; 32];
    let filled = SysRng.try_fill_bytes(&mut key);
    filled.map_err(|error| file_problem(config, &io::Error::other(error)))?;
    Ok(OwnKey(PrivateKey(key)))
}

fn file_content(key: &OwnKey) -> String {
    encode_key(&key.0.0) + "\n"
}

async fn store(config: &Config, key: &OwnKey) -> Result<(), Problem> {
    state_files::write(FILE.path(&config.state_dir), file_content(key).into())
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

/// Passes the key to the reconciler, and the public one to the membership source.
pub(super) fn publish(state: &State, key: &OwnKey) {
    state.output().send_replace(Some(key.clone()));
    state
        .shared::<OwnNode>()
        .tunnel_keys
        .send_replace(Some(TunnelKeys::new(key.public())));
}

/// Replaces the key on each command, and whenever it is `key_rotation_days` old.
pub(super) async fn replace_keys(
    config: Config,
    state: State,
    mut commands: mpsc::Receiver<RotateKey>,
) -> Infallible {
    loop {
        tokio::select! {
            Some(RotateKey) = commands.recv() => {}
            () = wait_until_expired(&config) => {}
        }
        match replace_key(&config, &state).await {
            Ok(()) => info!("the WireGuard key has been replaced"),
            Err(problem) => warn!("the WireGuard key was not replaced: {problem}"),
        }
    }
}

async fn replace_key(config: &Config, state: &State) -> Result<(), Problem> {
    let key = new_key(config)?;
    store(config, &key).await?;
    publish(state, &key);
    Ok(())
}

/// Waits until the key is `key_rotation_days` old. Never returns if that setting is 0, and keeps
/// waiting while the age is unknown.
async fn wait_until_expired(config: &Config) {
    let limit = u64::from(config.key_rotation_days);
    loop {
        sleep(AGE_CHECK_INTERVAL).await;
        if limit > 0 && key_age_days(config).is_some_and(|age| age >= limit) {
            return;
        }
    }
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
            let key = load_key(&config).unwrap();
            assert_eq!(file_content(&key), fs::read_to_string(file).unwrap());
        }
    }
}
