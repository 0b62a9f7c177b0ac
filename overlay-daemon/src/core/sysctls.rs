//! Changes sysctls of the host. They are written only if they differ. The previous values are saved, and `heddle cleanup` restores them.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use cni::files::{self, Durability};
use netlink::sysctl::Tree;
use node_api::Problem;
use node_api::config::Config;
use node_api::names::{DEVICE, TUNNEL};
use serde::{Deserialize, Serialize};
use tracing::info;

/// Held while a thread changes the file.
static SAVING: Mutex<()> = Mutex::new(());

/// Restores the saved values, except for sysctls that have been changed since. Returns the restored settings.
///
/// # Errors
/// The sysctls that could not be restored.
pub fn restore(config: &Config) -> Result<Vec<String>, Vec<Problem>> {
    let tree = Tree::new(&config.sysctl_dir);
    let mut restored = Vec::new();
    let mut problems = Vec::new();
    for (key, saved) in load(config) {
        if !tree.get(&key).is_ok_and(|value| value == saved.now) {
            continue;
        }
        match tree.set(&key, &saved.before) {
            Ok(()) => restored.push(format!("sysctl {key} = {}", saved.before)),
            Err(error) => problems.push(Problem::new(format!("sysctl {key}"), error)),
        }
    }
    if problems.is_empty() {
        Ok(restored)
    } else {
        Err(problems)
    }
}

/// The values of a sysctl before and after the daemon set it.
#[derive(Debug, Serialize, Deserialize)]
struct SavedValue {
    before: String,
    now: String,
}

/// Sets a sysctl, if it exists.
///
/// # Errors
/// If it cannot be set, or its previous value cannot be saved.
pub fn ensure(config: &Config, key: &str, value: &str) -> Result<(), Problem> {
    let failed = |cause: &dyn std::fmt::Display| {
        Problem::new(format!("sysctl {key}"), cause).with_remedy(format!(
            "set it to {value} manually, or set \"sysctl_dir\" to a writable directory"
        ))
    };
    let tree = Tree::new(&config.sysctl_dir);
    let before = match tree.get(key) {
        Ok(before) if before == value => return Ok(()),
        Ok(before) => before,
        // The kernel has no IPv6, or the device does not exist yet.
        Err(error) if error.is_not_found() => return Ok(()),
        Err(error) => return Err(failed(&error)),
    };
    // The settings of our own device are deleted together with it.
    if !key.contains(DEVICE) && !key.contains(TUNNEL) {
        save(config, key, before, value).map_err(|error| {
            let file = file(config).display().to_string();
            Problem::new(file, format!("cannot save the value of {key}: {error}"))
        })?;
    }
    tree.set(key, value).map_err(|error| failed(&error))?;
    info!(key, value, "sysctl changed");
    Ok(())
}

fn save(config: &Config, key: &str, before: String, now: &str) -> io::Result<()> {
    let _saving = SAVING.lock().unwrap_or_else(PoisonError::into_inner);
    let mut saved = load(config);
    // An entry from an earlier run contains the original value, so it is kept.
    saved.entry(key.to_owned()).or_insert(SavedValue {
        before,
        now: now.to_owned(),
    });
    fs::create_dir_all(&config.state_dir)?;
    // The reconciler does not wait for the disk: a power failure that loses the file also resets the sysctls.
    let content = serde_json::to_vec_pretty(&saved)?;
    files::replace(&file(config), &content, 0o600, Durability::None)
}

fn load(config: &Config) -> BTreeMap<String, SavedValue> {
    let bytes = files::read(&file(config)).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

fn file(config: &Config) -> PathBuf {
    node_api::state_files::SYSCTLS.path(&config.state_dir)
}
