//! Sets host sysctls that don't already have the desired value, and saves their previous values for
//! `heddle cleanup`.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::PathBuf;

use cni::files::{self, Durability, Limit};
use netlink::sysctl::Tree;
use node_api::Problem;
use node_api::config::Config;
use node_api::names::{DEVICE, TUNNEL};
use node_host::state_file;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::{debug, info};

use crate::system::clocks::boot_id;

/// Serializes updates to the file of saved values.
static SAVING: Mutex<()> = Mutex::new(());

/// The values of a sysctl before and after the daemon set it.
#[derive(Debug, Serialize, Deserialize)]
pub struct SavedValue {
    /// The value to restore.
    pub before: String,
    /// The value that the daemon has written.
    pub now: String,
    /// The id of the boot during which the daemon changed the sysctl. `None` if the file doesn't
    /// record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    boot: Option<String>,
}

impl SavedValue {
    /// Whether the daemon is known to have changed the sysctl since the last boot.
    pub fn is_of_this_boot(&self) -> bool {
        // `read` has dropped the values of other boots, so a boot id can only be the current one.
        self.boot.is_some()
    }
}

/// Returns the sysctls that the daemon has changed, by key. Changes from earlier boots are omitted,
/// because the administrator may have set those sysctls since.
pub fn changed(config: &Config) -> BTreeMap<String, SavedValue> {
    read(config).unwrap_or_else(|error| {
        // Without the file nothing is restored. The next `save` warns of the damage, and sets the
        // file aside.
        debug!(%error, "cannot read the saved values of the sysctls");
        BTreeMap::new()
    })
}

/// The saved values, without those of earlier boots; none if the file is missing.
fn read(config: &Config) -> io::Result<BTreeMap<String, SavedValue>> {
    let mut saved: BTreeMap<String, SavedValue> =
        files::read_json(&file(config), Limit::Large)?.unwrap_or_default();
    let boot = boot_id();
    // Keep values without a boot id: they may have been written during this boot.
    saved.retain(|_, value| value.boot.is_none() || value.boot == boot);
    Ok(saved)
}

/// Whether a sysctl has this value. Returns false if it is missing or unreadable, and logs the
/// latter.
pub fn has_value(config: &Config, key: &str, value: &str) -> bool {
    match Tree::new(&config.sysctl_dir).get(key) {
        Ok(found) => found == value,
        Err(error) if error.is_not_found() => false,
        Err(error) => {
            debug!(key, %error, "cannot read a sysctl");
            false
        }
    }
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
    // The sysctls of our own VXLAN and WireGuard devices disappear with those devices, so there is
    // nothing to restore.
    if !key.contains(DEVICE) && !key.contains(TUNNEL) {
        save(config, key, before, value).map_err(|error| {
            let file = file(config).display().to_string();
            Problem::new(file, format!("cannot save the value of {key}: {error}"))
        })?;
    }
    tree.set(key, value).map_err(|error| failed(&error))?;
    info!(key, value, "set the sysctl {key} to {value}");
    Ok(())
}

/// Records in the file that the sysctl `key` changes from `before` to `now`.
fn save(config: &Config, key: &str, before: String, now: &str) -> io::Result<()> {
    let _saving = SAVING.lock();
    let mut saved = read(config).unwrap_or_else(|error| {
        state_file::set_aside(&file(config), error);
        BTreeMap::new()
    });
    // Drop the entries for sysctls that have disappeared along with their interface.
    let tree = Tree::new(&config.sysctl_dir);
    saved.retain(|key, _| !tree.get(key).is_err_and(|error| error.is_not_found()));
    // If there is already an entry, it holds the original value, so keep that.
    let before = saved.remove(key).map_or(before, |earlier| earlier.before);
    let value = SavedValue {
        before,
        now: now.to_owned(),
        boot: boot_id(),
    };
    saved.insert(key.to_owned(), value);
    fs::create_dir_all(&config.state_dir)?;
    // No fsync, so the reconciler doesn't wait for the disk. A power failure that loses the file
    // also resets the sysctls.
    let content = serde_json::to_vec_pretty(&saved)?;
    files::replace(&file(config), &content, 0o600, Durability::None)
}

fn file(config: &Config) -> PathBuf {
    node_api::state_files::SYSCTLS.path(&config.state_dir)
}
