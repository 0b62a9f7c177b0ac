//! Reads the network configurations in a CNI directory. A runtime uses the one whose name sorts
//! first (libcni, `ConfFiles`).

use std::path::{Path, PathBuf};
use std::{fs, io};

use cni::files;
use serde_json::Value;

const EXTENSIONS: [&str; 3] = ["conf", "conflist", "json"];

/// Lists the files that runtimes read, in no particular order. A missing directory counts as empty.
pub fn paths(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let mut paths = Vec::new();
    for entry in entries {
        let path = entry?.path();
        if has_extension(&path) {
            paths.push(path);
        }
    }
    Ok(paths)
}

/// Iterates over a conflist's plugin entries. A single-plugin configuration yields itself.
pub fn plugins(configuration: &Value) -> impl Iterator<Item = &Value> {
    match configuration["plugins"].as_array() {
        Some(list) => list.iter(),
        None => std::slice::from_ref(configuration).iter(),
    }
}

/// The name of the plugin that an entry configures.
pub fn plugin_type(entry: &Value) -> Option<&str> {
    entry["type"].as_str()
}

/// The content of a network configuration, or `null` if it is missing, unreadable or malformed.
pub fn read(path: &Path) -> Value {
    let text = files::read(path).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

fn has_extension(path: &Path) -> bool {
    let extension = path.extension().and_then(|extension| extension.to_str());
    extension.is_some_and(|extension| EXTENSIONS.contains(&extension))
}
