//! Checks that the container runtime uses Heddle's conflist.
//!
//! The runtime loads only the first file, by name, in the CNI configuration directory (libcni,
//! `ConfFiles`). That file doesn't have to be ours: Multus and service meshes work alongside Heddle
//! by pointing to our conflist, copying it, or adding their plugin to it.
//!
//! - Multus' thin plugin writes `00-multus.conflist`. The first of its `delegates` is a copy, taken
//!   when its pod starts (`cmd/thin_entrypoint`).
//! - Multus' thick plugin writes `00-multus.conf`, with our path as `clusterNetwork`
//!   (`pkg/server/config`).
//! - Istio with `istioOwnedCNIConfig` writes `02-istio-cni.conflist`, a copy with Istio's plugin
//!   added. Istio refreshes the copy only if a plugin type is missing from it (`cni/pkg/install`).
//! - Otherwise Istio appends its plugin to the existing files, and so does Linkerd
//!   (`internal/cni`).

mod foreign_pods;

use std::collections::BTreeSet;
use std::path::Path;

use cni::files;
use itertools::Itertools;
use node_api::Severity;
use node_host::conflists::{self, plugins, read};
use node_host::pod_network::PodNetwork;
use serde_json::Value;

use super::context::Context;
use super::problem::NodeProblem;

const WAITING: &str = "heddle status shows what the conflist is waiting for";
/// Multus' plugin types.
const MULTUS: [&str; 2] = ["multus", "multus-shim"];
/// The service meshes' plugin types, which are also the names of their pods.
const MESHES: [&str; 2] = ["istio-cni", "linkerd-cni"];
/// The conflist key that records the `chained_plugins` setting
/// (`overlay-daemon/src/cni/foreign_plugins.rs`).
const CHAINED_PLUGINS: &str = "heddle.dev/chainedPlugins";
/// The keys of `heddle-bridge` that take effect before it reads the daemon's configuration.
const COPIED_KEYS: [&str; 3] = ["capabilities", "statusFile", "type"];

pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let config = context.config;
    let own = config.conflist_path();
    let problem = match PodNetwork::detect(config) {
        PodNetwork::HeddleByName if own.is_file() => byte_order_mark(&own),
        PodNetwork::Other { file, plugin } if own.is_file() && is_migrating(context) => {
            Some(NodeProblem::ok(
                file.display(),
                format!("{plugin} connects new pods until this node is switched to Heddle"),
            ))
        }
        _ => problem_in(&config.cni_conf_dir, &own),
    };
    // Recreating a pod helps only once the runtime uses Heddle.
    let uses_heddle = problem
        .as_ref()
        .is_none_or(|problem| problem.severity == Severity::Warning);
    let mut problems = Vec::from_iter(problem);
    if uses_heddle {
        problems.extend(foreign_pods::problems(context));
    }
    Some(problems)
}

/// Whether the overlay that Heddle replaces still has a device on this node.
fn is_migrating(context: &mut Context) -> bool {
    let mut devices = context.config.previous_devices.iter();
    devices.any(|name| matches!(context.route.link(name), Ok(Some(_))))
}

pub fn byte_order_mark(path: &Path) -> Option<NodeProblem> {
    // If this user cannot read the file, assume that it has no mark. The runtime reads it as root.
    let content = files::read(path).ok()?;
    let has_mark = files::reject_byte_order_mark(&content).is_err();
    if !has_mark {
        return None;
    }
    Some(NodeProblem::error(
        path.display(),
        "it begins with a byte order mark, so the runtime cannot parse it",
        format!(r"sed -i '1s/^\xef\xbb\xbf//' {}", path.display()),
    ))
}

/// Explains why a runtime that reads its configuration from `directory` doesn't use our conflist at
/// `own`. Returns `None` if it does.
fn problem_in(directory: &Path, own: &Path) -> Option<NodeProblem> {
    let paths = match conflists::paths(directory) {
        Ok(paths) => paths,
        Err(error) => return Some(NodeProblem::unknown(directory.display(), error)),
    };
    let Some(first) = paths.into_iter().min() else {
        return Some(NodeProblem::error(
            directory.display(),
            "no network configuration, so the runtime reports \"cni plugin not initialized\"",
            WAITING,
        ));
    };
    if let Some(problem) = byte_order_mark(&first) {
        return Some(problem);
    }
    if !own.is_file() {
        let cause = format!(
            "the runtime uses this file, since {} does not exist",
            own.display()
        );
        return Some(NodeProblem::error(first.display(), cause, WAITING));
    }
    let configuration = read(&first);
    match multus_in(&configuration) {
        Some(multus) => problem_of_multus(&first, multus, own),
        None => problem_of_file(&first, own),
    }
}

/// Why Multus does not use our current conflist `own`. `multus` is its entry in `file`.
///
/// Multus creates the first interface with `clusterNetwork`: a path, possibly in a container, or
/// the name of a network. Without that key, it uses the first of its `delegates`.
fn problem_of_multus(file: &Path, multus: &Value, own: &Path) -> Option<NodeProblem> {
    let current = read(own);
    let Some(network) = multus["clusterNetwork"].as_str() else {
        let delegate = &multus["delegates"][0];
        if !is_copy(delegate, &current) {
            return Some(unused_by_multus(file, own));
        }
        let remedy = "restart Multus' pod on this node, which copies it again; with --cleanup-config-on-exit, Multus follows each change";
        return outdated_copy(file, delegate, &current, remedy);
    };
    if current["name"] == network {
        return None;
    }
    // The path may refer to Multus' container, so use only the file name.
    let file_name = Path::new(network).file_name().unwrap_or_default();
    let named = own.with_file_name(file_name);
    if is_copy(&read(&named), &current) {
        problem_of_file(&named, own)
    } else {
        Some(unused_by_multus(file, own))
    }
}

fn unused_by_multus(file: &Path, own: &Path) -> NodeProblem {
    NodeProblem::error(
        file.display(),
        "Multus does not use Heddle for the first interface of pods",
        format!(
            "remove the other network's file and restart Multus' pod on this node, or set its \"clusterNetwork\" to {}",
            own.display()
        ),
    )
}

/// Checks the file that configures each pod's first interface. Returns `None` if it is our
/// conflist, `own`, or an up-to-date copy.
fn problem_of_file(file: &Path, own: &Path) -> Option<NodeProblem> {
    if file == own {
        return None;
    }
    let configuration = read(file);
    let current = read(own);
    if is_copy(&configuration, &current) {
        let is_istios = file.to_string_lossy().contains("istio");
        let remedy = if is_istios {
            "restart the pod of istio-cni on this node, which copies it again".to_owned()
        } else {
            format!("copy the current entries from {} into it", own.display())
        };
        return outdated_copy(file, &configuration, &current, &remedy);
    }
    let mesh = MESHES
        .into_iter()
        .find(|mesh| plugins(&configuration).any(|plugin| plugin["type"] == *mesh));
    let remedy = match mesh {
        // New pods would start outside of the mesh until its plugin is in our conflist.
        Some(mesh) => format!(
            "cordon this node, remove the other network's files and restart the pod of {mesh} on it, then uncordon it"
        ),
        None => format!("mv {0} {0}.disabled", file.display()),
    };
    let cause = format!(
        "the runtime uses this file, since its name sorts before {}",
        own.display()
    );
    Some(NodeProblem::error(file.display(), cause, remedy))
}

/// Whether a configuration is a copy, possibly outdated, of our `current` conflist: it has the same
/// name and our plugins.
fn is_copy(configuration: &Value, current: &Value) -> bool {
    configuration["name"] == current["name"] && !daemons_plugins(configuration).is_empty()
}

/// Lists the keys in which `copy`, read from `file`, differs from our `current`
/// conflist. Other CNI projects append their plugins and may change `cniVersion`, so only the
/// daemon's entries are compared. `heddle-bridge` takes most of its keys from the daemon.
fn outdated_copy(file: &Path, copy: &Value, current: &Value, remedy: &str) -> Option<NodeProblem> {
    let copied = daemons_plugins(copy);
    let current = daemons_plugins(current);
    let mut keys = BTreeSet::new();
    let mut followed = BTreeSet::new();
    if copied.len() != current.len() {
        keys.insert("plugins");
    }
    for (copied, current) in copied.into_iter().zip(current) {
        let keys_of_either = [copied, current]
            .into_iter()
            .filter_map(Value::as_object)
            .flat_map(|plugin| plugin.keys())
            .map(String::as_str);
        let kept = copied["keptKeys"].as_array().map_or(&[][..], Vec::as_slice);
        let is_edited = |key: &str| key == "keptKeys" || kept.iter().any(|it| it == key);
        for key in keys_of_either.filter(|key| copied[key] != current[key] && !is_edited(key)) {
            // `heddle-bridge` works without the capability `bandwidth`.
            let is_harmless = !COPIED_KEYS.contains(&key)
                || key == "capabilities"
                    && needed_capabilities(copied).eq(needed_capabilities(current));
            if current["type"] == "heddle-bridge" && is_harmless {
                followed.insert(key);
            } else {
                keys.insert(key);
            }
        }
    }
    let listed = |keys: &BTreeSet<&str>| keys.iter().map(|key| format!("{key:?}")).join(", ");
    if !keys.is_empty() {
        let keys = listed(&keys);
        let cause = format!(
            "its copy of Heddle's conflist is outdated, so new pods get old values of {keys}"
        );
        return Some(NodeProblem::error(file.display(), cause, remedy));
    }
    (!followed.is_empty()).then(|| {
        let keys = listed(&followed);
        let cause = format!(
            "its copy of Heddle's conflist has other values of {keys}, but new pods get the daemon's"
        );
        NodeProblem::warning(file.display(), cause, format!("none is needed; to update it, {remedy}"))
    })
}

fn needed_capabilities(plugin: &Value) -> impl Iterator<Item = (&String, &Value)> {
    let all = plugin["capabilities"].as_object().into_iter().flatten();
    all.filter(|(name, _)| *name != "bandwidth")
}

/// The conflist entries that the daemon wrote: our own plugins and the ones from the
/// `chained_plugins` setting.
fn daemons_plugins(conflist: &Value) -> Vec<&Value> {
    let chained = conflist[CHAINED_PLUGINS].as_array();
    let is_daemons = |plugin: &&Value| {
        let kind = plugin["type"].as_str().unwrap_or_default();
        kind.starts_with("heddle-") || chained.is_some_and(|chained| chained.contains(plugin))
    };
    plugins(conflist).filter(is_daemons).collect()
}

/// The configuration's first entry, if it is a Multus plugin.
fn multus_in(configuration: &Value) -> Option<&Value> {
    let first = plugins(configuration).next()?;
    MULTUS.contains(&first["type"].as_str()?).then_some(first)
}

#[cfg(test)]
mod tests;
