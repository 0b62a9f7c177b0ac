//! `kubectl heddle policy preview`: reads the user's files and sends their contents to the node,
//! which cannot access them.

use std::path::PathBuf;

use cli_common::manifests::{self, read_each};
use cli_common::output::Result;
use itertools::Itertools;

use super::arguments::Invocation;

/// `heddle policy preview` as a node runs it.
pub struct RemotePreview {
    pub arguments: Vec<String>,
    /// The command's standard input: the objects from the user's files.
    pub input: Vec<u8>,
}

/// Reads the user's files. Policies to delete are passed as arguments, and objects to apply are
/// passed on standard input.
pub fn preview(call: &Invocation, namespace: &str) -> Result<RemotePreview> {
    let mut arguments = call.arguments(&["filename", "delete", "namespace", "recursive"]);
    arguments.push(format!("--namespace={namespace}"));
    let paths = |id| call.values(id).map(PathBuf::from).collect_vec();
    let is_recursive = call.flag("recursive");
    let deleted = read_each(&paths("delete"), is_recursive, |bytes| {
        manifests::names(bytes, namespace)
    })?;
    for name in deleted.iter().flatten() {
        arguments.push(format!("--delete-policy={name}"));
    }
    let objects = read_each(&paths("filename"), is_recursive, |bytes| {
        // Validate the file here, because the node would report a mistake without the file name.
        manifests::read(bytes, namespace)?;
        manifests::objects(bytes)
    })?;
    // Pass the input even if it is empty: the node requires a change, and will explain that the
    // files contain none.
    arguments.push("--filename=-".into());
    let input = objects.iter().flatten().join("\n").into_bytes();
    Ok(RemotePreview { arguments, input })
}
