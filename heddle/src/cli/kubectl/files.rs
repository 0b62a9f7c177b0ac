//! `kubectl heddle policy preview`: the user's files exist only on this machine.

use std::ffi::OsStr;
use std::path::Path;

use heddle::manifests;
use itertools::Itertools;

use super::arguments::Call;
use crate::cli::output::{Failure, Result};

/// The arguments for the node, and its standard input.
pub fn preview(call: &Call, namespace: &str) -> Result<(Vec<String>, Vec<u8>)> {
    let mut arguments = call.arguments(&["filename", "delete", "namespace"]);
    arguments.push(format!("--namespace={namespace}"));
    for path in call.values("delete") {
        let names = read(path, |bytes| manifests::names(bytes, namespace))?;
        arguments.extend(names.iter().map(|name| format!("--delete-policy={name}")));
    }
    let mut objects = Vec::new();
    for path in call.values("filename") {
        objects.extend(read(path, |bytes| {
            // The node would report a mistake without the name of the file.
            manifests::read(bytes, namespace)?;
            manifests::objects(bytes)
        })?);
    }
    // Also if it is empty: the node requires a change, and explains that the files have none.
    arguments.push("--filename=-".into());
    Ok((arguments, objects.iter().join("\n").into_bytes()))
}

fn read<T>(
    path: &OsStr,
    parse: impl FnOnce(&[u8]) -> std::result::Result<T, manifests::Error>,
) -> Result<T> {
    let result = manifests::load(Path::new(path)).and_then(|bytes| parse(&bytes));
    result.map_err(|error| Failure::invalid_input(format!("{}: {error}", path.display())))
}
