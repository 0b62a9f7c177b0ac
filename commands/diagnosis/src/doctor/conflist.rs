//! The runtime uses our network configuration: it takes the file whose name sorts first (libcni, `ConfFiles`). This can be that of Multus,
//! which creates a pod's first interface with another one.

use std::fs;
use std::path::{Path, PathBuf};

use cni::files;
use serde_json::Value;

use super::context::Context;
use super::problem::Problem;

/// The extensions of network configurations.
const EXTENSIONS: [&str; 3] = ["conf", "conflist", "json"];
const WAITING: &str = "heddle status shows what the conflist waits for";
/// The plugins of Multus.
const MULTUS: [&str; 2] = ["multus", "multus-shim"];

pub fn check(context: &mut Context) -> Option<Vec<Problem>> {
    let directory = &context.config.cni_conf_dir;
    let own = context.config.conflist_path();
    let first = network_configurations(directory).min();
    if let Some(problem) = first.as_deref().and_then(byte_order_mark) {
        return Some(vec![problem]);
    }
    let problem = match first {
        Some(first) if first == own => return Some(Vec::new()),
        None => Problem::error(
            directory.display().to_string(),
            "no network configuration, so the runtime reports \"cni plugin not initialized\"",
            WAITING,
        ),
        Some(first) if own.is_file() && is_multus(&first) => {
            if is_used_by_multus(&read(&first), &context.config.network, &own) {
                return Some(Vec::new());
            }
            Problem::error(
                first.display().to_string(),
                "Multus does not use Heddle for the first interface of pods",
                format!("set \"clusterNetwork\" in this file to {}", own.display()),
            )
        }
        Some(first) if own.is_file() => Problem::error(
            first.display().to_string(),
            format!(
                "the runtime uses this file, since its name sorts before {}",
                own.display()
            ),
            format!("mv {0} {0}.disabled", first.display()),
        ),
        Some(first) => Problem::error(
            first.display().to_string(),
            format!(
                "the runtime uses this file, since {} does not exist",
                own.display()
            ),
            WAITING,
        ),
    };
    Some(vec![problem])
}

/// The files that runtimes read, in no particular order.
pub fn network_configurations(directory: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .map(|entry| entry.path())
        .filter(|path| has_extension(path))
}

pub fn byte_order_mark(path: &Path) -> Option<Problem> {
    files::reject_byte_order_mark(&files::read(path).ok()?).err()?;
    Some(Problem::error(
        path.display().to_string(),
        "it begins with a byte order mark, so the runtime cannot parse it",
        format!(r"sed -i '1s/^\xef\xbb\xbf//' {}", path.display()),
    ))
}

/// The content of a network configuration, or `null` if it is malformed.
fn read(path: &Path) -> Value {
    let text = files::read(path).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

fn is_multus(path: &Path) -> bool {
    let configuration = read(path);
    let plugins = [&configuration, &configuration["plugins"][0]];
    plugins.iter().any(|plugin| {
        let kind = plugin["type"].as_str();
        kind.is_some_and(|kind| MULTUS.contains(&kind))
    })
}

/// Whether Multus creates the first interface with our conflist. `clusterNetwork` is its path, possibly in a container, or the name of the
/// network; without it, the first of the `delegates` is used, which is a copy.
fn is_used_by_multus(configuration: &Value, name: &str, own: &Path) -> bool {
    let multus = match &configuration["plugins"][0] {
        Value::Null => configuration,
        plugin => plugin,
    };
    match multus["clusterNetwork"].as_str() {
        Some(network) => network == name || Path::new(network).file_name() == own.file_name(),
        None => multus["delegates"][0]["name"] == name,
    }
}

fn has_extension(path: &Path) -> bool {
    let extension = path.extension().and_then(|extension| extension.to_str());
    extension.is_some_and(|extension| EXTENSIONS.contains(&extension))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn multus_can_use_our_conflist() {
        let own = Path::new("/etc/cni/net.d/10-heddle.conflist");
        let cases = [
            (
                json!({"clusterNetwork": "/host/etc/cni/net.d/10-heddle.conflist"}),
                true,
            ),
            (json!({"clusterNetwork": "heddle"}), true),
            (
                json!({"clusterNetwork": "/etc/cni/net.d/10-flannel.conflist"}),
                false,
            ),
            (
                json!({"delegates": [{"name": "heddle", "plugins": []}]}),
                true,
            ),
            (
                json!({"delegates": [{"name": "cbr0"}, {"name": "heddle"}]}),
                false,
            ),
            (json!({}), false),
        ];
        for (configuration, is_used) in cases {
            assert_eq!(
                is_used_by_multus(&configuration, "heddle", own),
                is_used,
                "{configuration}"
            );
            let list = json!({"plugins": [configuration]});
            assert_eq!(is_used_by_multus(&list, "heddle", own), is_used, "{list}");
        }
    }
}
