//! Removes the intended differences between Heddle and the reference plugins from results and
//! leases.
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::Context;
use lab::{Result, Space};
use serde_json::{Value, json};

/// A result without the empty `dns` that the reference plugins print since 1.0.0.
pub fn result(result: &Value) -> Result<Value> {
    let mut result = result
        .as_object()
        .context("a result that is no object")?
        .clone();
    let since_1_0 = result.get("cniVersion").and_then(Value::as_str) >= Some("1");
    if since_1_0 && result.get("dns") == Some(&json!({})) {
        result.remove("dns");
    }
    Ok(result.into())
}

/// The files of `host-local` and their content, without
/// - the mode: 0644 with Debian's 1.1.1, 0600 with Heddle and newer reference plugins;
/// - Heddle's index, which the reference plugins do not use.
pub fn leases(node: &Space) -> Result<Value> {
    fn walk(dir: &Path, found: &mut BTreeMap<String, String>) -> std::io::Result<()> {
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                found.insert(
                    entry.path().display().to_string(),
                    fs::read_to_string(entry.path())?,
                );
            } else if entry.file_name() != ".heddle" {
                walk(&entry.path(), found)?;
            }
        }
        Ok(())
    }
    let mut found = BTreeMap::new();
    node.run(|| walk(Path::new("/var/lib/cni/networks"), &mut found))?;
    Ok(found
        .into_iter()
        .map(|(file, bytes)| Value::from(format!("{file} {bytes:?}")))
        .collect())
}
