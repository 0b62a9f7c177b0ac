//! Reads the file in which the daemon reports whether the node's network works (configuration key
//! `statusFile`).
//!
//! The file lives under `/run`. After a boot it is missing until the network first works. It
//! survives daemon restarts, which don't interrupt traffic. It also has this plugin's current
//! configuration, because a runtime may call it with an outdated copy.

use std::io::ErrorKind;
use std::path::Path;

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

impl NodeStatus {
    /// `None` if the call is for another network, or the daemon is of an older release.
    fn plugin_for(self, call: &Call) -> Option<Map<String, Value>> {
        (*self.plugin.get("name")? == call.conf.name).then_some(self.plugin)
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
pub fn current_call(file: &Path, call: &Call) -> Result<Call> {
    let later = |message: String| Error::new(Code::TryAgainLater, message);
    let status = read(file).map_err(|error| later(error.msg))?;
    // Code 51 (limited connectivity) is let through, because a pod can still start.
    if Code::from(status.code) == Code::NotAvailable {
        return Err(later(status.msg));
    }
    let mut call = call.clone();
    if let Some(mut plugin) = status.plugin_for(&call) {
        // Without the capability that comes with this key, the plugin would miss an egress limit.
        if call.conf.raw()["clsact"] != true {
            plugin.remove("clsact");
        }
        call.conf.replace_plugin_keys(plugin);
    }
    Ok(call)
}

/// Returns the call without the protections that the daemon has turned off, and that ADD has
/// therefore left out although an outdated copy asks for them.
pub fn without_ended_protections(file: &Path, call: &Call) -> Call {
    let mut call = call.clone();
    // Without a status, ADD has not changed the configuration either.
    if let Some(plugin) = read(file).ok().and_then(|status| status.plugin_for(&call)) {
        let mut ended = ["sourceCheck", "portIsolation", "policySocket"]
            .map(String::from)
            .to_vec();
        ended.retain(|key| plugin.get(key).is_none_or(|value| *value == false));
        call.conf.remove_keys(&ended);
    }
    call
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
