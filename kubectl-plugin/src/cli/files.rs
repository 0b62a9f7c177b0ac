//! `kubectl heddle policy preview`: the user's files exist only on this machine.

use std::path::PathBuf;

use cli_common::manifests::{self, read_each};
use cli_common::output::Result;
use itertools::Itertools;

use super::arguments::Call;

/// The arguments for the node, and its standard input.
pub fn preview(call: &Call, namespace: &str) -> Result<(Vec<String>, Vec<u8>)> {
    let mut arguments = call.arguments(&["filename", "delete", "namespace", "recursive"]);
    arguments.push(format!("--namespace={namespace}"));
    let (paths, is_recursive) = (
        |id| call.values(id).map(PathBuf::from).collect_vec(),
        call.flag("recursive"),
    );
    let deleted = read_each(&paths("delete"), is_recursive, |bytes| {
        manifests::names(bytes, namespace)
    })?;
    arguments.extend(
        deleted
            .iter()
            .flatten()
            .map(|name| format!("--delete-policy={name}")),
    );
    let objects = read_each(&paths("filename"), is_recursive, |bytes| {
        // The node would report a mistake without the name of the file.
        manifests::read(bytes, namespace)?;
        manifests::objects(bytes)
    })?;
    // Also if it is empty: the node requires a change, and explains that the files have none.
    arguments.push("--filename=-".into());
    Ok((arguments, objects.iter().flatten().join("\n").into_bytes()))
}
