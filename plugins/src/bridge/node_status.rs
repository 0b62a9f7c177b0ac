//! Reads the file in which the daemon reports whether the node's network works (configuration key
//! `statusFile`).
//!
//! The file lives under `/run`. After a boot it is missing until the network first works. It
//! survives daemon restarts, which don't interrupt traffic. It also has this plugin's current
//! configuration, because a runtime may call it with an outdated copy.

use std::borrow::Cow;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use cni::{Call, Code, Error, Result, files};
use serde::Deserialize;
use serde_json::{Map, Value};

/// The file's content, in the format of a STATUS error reply. Code 0 means no error.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct NodeStatus {
    code: u32,
    msg: String,
    /// This plugin's entry in the daemon's conflist, with the network's `name`.
    plugin: Map<String, Value>,
}

/// The keys of a call that say how it follows the daemon.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Following {
    status_file: Option<PathBuf>,
    /// The keys that the user has edited in a copy of the conflist.
    kept_keys: Vec<String>,
}

impl NodeStatus {
    /// The daemon's entry, but with the call's own values of `kept_keys`. `None` if the call is for
    /// another network, or the daemon is of an older release.
    fn plugin_for(mut self, call: &Call, kept_keys: Vec<String>) -> Option<Map<String, Value>> {
        if *self.plugin.get("name")? != call.conf.name {
            return None;
        }
        // CHECK ignores the keys that ADD did not have, so the list itself stays too.
        for key in kept_keys.into_iter().chain(["keptKeys".to_owned()]) {
            match call.conf.raw().get(&key) {
                Some(value) => self.plugin.insert(key, value.clone()),
                None => self.plugin.remove(&key),
            };
        }
        Some(self.plugin)
    }
}

/// Returns the error in the file, for STATUS.
///
/// # Errors
/// Code 50 if the file does not exist; otherwise the code in the file, which is 50 or 51.
pub fn status(file: &Path) -> Result<()> {
    let status = read(file)?;
    match status.code {
        0 => Ok(()),
        code => Err(Error::new(Code::from(code), status.msg)),
    }
}

/// Rejects an ADD while the node cannot serve pods: after a reboot, the old conflist is on disk
/// before the network works. Otherwise returns the call with the daemon's current configuration.
/// Multus and Istio copy the conflist once, and any runtime may have read it before the daemon
/// replaced it, so the call's own can list subnets that another node has taken over.
///
/// # Errors
/// Code 11, so that the runtime tries again, if [`status`] returns code 50.
pub fn current_call(call: &Call) -> Result<Cow<'_, Call>> {
    let following: Following = call.conf.parse()?;
    let Some(file) = &following.status_file else {
        return Ok(Cow::Borrowed(call));
    };
    let later = |message: String| Error::new(Code::TryAgainLater, message);
    let status = read(file).map_err(|error| later(error.msg))?;
    // Code 51 (limited connectivity) is let through, because a pod can still start.
    if Code::from(status.code) == Code::NotAvailable {
        return Err(later(status.msg));
    }
    let mut call = call.clone();
    if let Some(mut plugin) = status.plugin_for(&call, following.kept_keys) {
        // Without the capability that comes with this key, the plugin would miss an egress limit.
        if call.conf.raw()["clsact"] != true {
            plugin.remove("clsact");
        }
        call.conf.replace_plugin_keys(plugin);
    }
    Ok(Cow::Owned(call))
}

/// Returns the call with the daemon's `ipam` if its own names a lease directory, so that DEL and
/// CHECK find the leases where ADD has put them.
pub fn leasing_call(call: &Call) -> Cow<'_, Call> {
    let with_daemons_ipam = || {
        call.conf.raw().pointer("/ipam/dataDir")?;
        let following: Following = call.conf.parse().ok()?;
        let status = read(&following.status_file?).ok()?;
        let mut plugin = status.plugin_for(call, following.kept_keys)?;
        let mut keys = call.conf.raw().as_object()?.clone();
        keys.insert("ipam".to_owned(), plugin.remove("ipam")?);
        let mut call = call.clone();
        call.conf.replace_plugin_keys(keys);
        Some(call)
    };
    with_daemons_ipam().map_or(Cow::Borrowed(call), Cow::Owned)
}

/// Returns the call for CHECK. It has the daemon's exemptions, and lacks the protections that the
/// daemon has turned off, because ADD has followed the daemon rather than an outdated copy.
///
/// # Errors
/// Code 7 if `statusFile` or `keptKeys` is invalid.
pub fn checked_call(call: &Call) -> Result<Cow<'_, Call>> {
    const PROTECTIONS: [&str; 3] = ["sourceCheck", "portIsolation", "policySocket"];
    const EXEMPTIONS: &str = "sourceExemptions";
    let following: Following = call.conf.parse()?;
    // Without a status, ADD has not changed the configuration either.
    let status = following.status_file.and_then(|file| read(&file).ok());
    let Some(mut plugin) = status.and_then(|it| it.plugin_for(call, following.kept_keys)) else {
        return Ok(Cow::Borrowed(call));
    };
    let mut keys = call.conf.raw().as_object().cloned().unwrap_or_default();
    keys.retain(|key, _| {
        !PROTECTIONS.contains(&key.as_str()) || plugin.get(key).is_some_and(|it| *it != false)
    });
    if let Some(exemptions) = keys.get_mut(EXEMPTIONS) {
        *exemptions = plugin.remove(EXEMPTIONS).unwrap_or_default();
    }
    let mut call = call.clone();
    call.conf.replace_plugin_keys(keys);
    Ok(Cow::Owned(call))
}

/// # Errors
/// Code 50 if the file is missing or unusable.
fn read(file: &Path) -> Result<NodeStatus> {
    let path = file.display();
    let text = files::read(file).map_err(|error| match error.kind() {
        ErrorKind::NotFound => Error::new(
            Code::NotAvailable,
            "the network of this node is not ready: the heddle daemon has not reported it ready since boot; see `heddle status`",
        ),
        _ => Error::new(
            Code::NotAvailable,
            format!("\"statusFile\": cannot read {path}: {error}"),
        ),
    })?;
    serde_json::from_slice(&text).map_err(|error| {
        Error::new(
            Code::NotAvailable,
            format!("\"statusFile\": {path} was not written by the heddle daemon: {error}"),
        )
    })
}
