//! Stores this node's WireGuard key.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::PathBuf;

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
use tokio::task::spawn_blocking;
use tracing::debug;

use super::devices::OwnKey;
use crate::core::{State, state_files};
use crate::membership::OwnNode;

const FILE: StateFile = node_api::state_files::WIREGUARD_KEY;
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
        // During a rotation, releases up to 0.6.0 stored the next key on a second line. That key
        // was not in use yet, so ignore it.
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

fn file_problem(config: &Config, error: &io::Error) -> Problem {
    let path = FILE.path(&config.state_dir);
    Problem::new(
        path.display(),
        format!("cannot read or write the key: {error}"),
    )
}

/// Passes the private key to the reconciler, and the public key to the membership source.
pub(super) fn publish(state: &State, key: &OwnKey) {
    state.output().send_replace(Some(key.clone()));
    state
        .shared::<OwnNode>()
        .tunnel_keys
        .send_replace(Some(TunnelKeys::new(key.public())));
}

/// A new key in a temporary file, which has not yet replaced the stored key. Dropping this value
/// deletes the file.
pub(super) struct StagedKey {
    pub key: OwnKey,
    path: PathBuf,
}

impl StagedKey {
    pub async fn create(config: &Config) -> Result<Self, Problem> {
        let key = new_key(config)?;
        let path = FILE.path(&config.state_dir).with_extension("key.new");
        state_files::write(path.clone(), file_content(&key).into())
            .await
            .map_err(|error| file_problem(config, &error))?;
        Ok(Self { key, path })
    }

    /// Replaces the stored key. This is a rename, so it works even on a full disk.
    pub async fn commit(self, config: &Config) -> Result<(), Problem> {
        let directory = config.state_dir.clone();
        let renamed = spawn_blocking(move || {
            fs::rename(&self.path, FILE.path(&directory))?;
            // If fsync fails, just log it. The new key is already in place, and at worst a power
            // failure brings the old one back.
            if let Err(error) = File::open(&directory).and_then(|file| file.sync_all()) {
                debug!(%error, "cannot flush the directory of the WireGuard key");
            }
            Ok(())
        });
        renamed
            .await
            .unwrap_or_else(|panic| Err(panic.into()))
            .map_err(|error| file_problem(config, &error))
    }
}

impl Drop for StagedKey {
    fn drop(&mut self) {
        // Ignore errors: a leftover file is never read, and the next rotation overwrites it.
        let _ = fs::remove_file(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    const RELEASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/fixtures/releases");

    fn config(state_dir: &Path) -> Config {
        Config {
            membership: MembershipKind::Static,
            state_dir: state_dir.into(),
            ..Config::default()
        }
    }

    #[tokio::test]
    async fn staged_key_is_only_loaded_after_its_commit() {
        let state_dir = tempfile::tempdir().unwrap();
        let config = config(state_dir.path());
        let old = load_key(&config).unwrap();
        let abandoned = StagedKey::create(&config).await.unwrap();
        assert_eq!(load_key(&config).unwrap(), old);
        drop(abandoned);
        assert_eq!(fs::read_dir(&state_dir).unwrap().count(), 1);
        let staged = StagedKey::create(&config).await.unwrap();
        let new = staged.key.clone();
        staged.commit(&config).await.unwrap();
        assert_eq!(load_key(&config).unwrap(), new);
    }

    #[test]
    fn file_with_two_keys_yields_the_first() {
        let state_dir = tempfile::tempdir().unwrap();
        let keys = [[1; 32], [2; 32]].map(|key| OwnKey(PrivateKey(key)));
        let text = keys.each_ref().map(file_content).concat();
        fs::write(FILE.path(state_dir.path()), text).unwrap();
        assert_eq!(load_key(&config(state_dir.path())).unwrap(), keys[0]);
    }

    #[test]
    fn recorded_keys_are_loaded() {
        let state_dir = tempfile::tempdir().unwrap();
        let config = config(state_dir.path());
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
