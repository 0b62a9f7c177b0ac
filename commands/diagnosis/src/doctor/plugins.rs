//! Checks that the installed plugins are intact and, on a host with only the plugins, that runtimes
//! can parse the network configurations.
//!
//! A manifest lists the files that `heddle install` put into a plugin directory, with their
//! checksums. The essential files are `heddle-cni` and its `heddle-*` aliases, which Heddle's own
//! conflists use.

use std::collections::BTreeSet;
use std::env;
use std::path::Path;

use base::syntax::describe_json_error;
use cni::files;
use installer::upkeep::{self, Damage};
use node_host::conflists;
use serde_json::Value;

use super::conflist::byte_order_mark;
use super::context::Context;
use super::problem::NodeProblem;

/// Compares the plugins with their manifests. `None` if no known directory has plugins.
pub fn check_files(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let remedy = if context.has_kubernetes() {
        upkeep::REMEDY_ON_KUBERNETES
    } else {
        upkeep::REMEDY_ON_HOSTS
    };
    let mut directories = upkeep::directories();
    if let Some(path) = env::var_os("CNI_PATH") {
        directories.extend(env::split_paths(&path));
    }
    directories.retain(|bin| installer::is_installed(bin) || upkeep::program_in(bin).exists());
    if directories.is_empty() {
        return None;
    }
    Some(
        directories
            .iter()
            .filter_map(|bin| damage_in(bin, remedy))
            .collect(),
    )
}

/// The check for a host without a daemon: [`check_files`], and the syntax of the network
/// configurations.
pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let mut problems = check_files(context).unwrap_or_default();
    let Ok((_, conf_dir)) = installer::installed_plugins() else {
        // No runtime has the plugins. If we found damaged plugins, report that as the more precise
        // cause.
        if !problems.is_empty() {
            return Some(problems);
        }
        return Some(vec![NodeProblem::error(
            "Heddle",
            "neither the plugins nor the daemon are set up on this host",
            "heddle init creates a cluster, heddle join joins one, and heddle install adds only the plugins",
        )]);
    };
    // Nomad has a directory of its own.
    let directories = BTreeSet::from([&conf_dir, &context.config.cni_conf_dir]);
    for directory in directories {
        match conflists::paths(directory) {
            Ok(paths) => {
                for path in paths {
                    problems.extend(byte_order_mark(&path).or_else(|| syntax_error(&path)));
                }
            }
            Err(error) => problems.push(NodeProblem::unknown(directory.display(), error)),
        }
    }
    Some(problems)
}

/// Returns a single problem covering all damaged files in a directory.
fn damage_in(bin: &Path, remedy: &str) -> Option<NodeProblem> {
    if !installer::is_installed(bin) {
        // Without a manifest, the only way to tell whether the binary is intact is to run it. All
        // failures have the same remedy.
        let identified = upkeep::identify(bin);
        if identified.is_ok() {
            return None;
        }
        let program = upkeep::program_in(bin).display().to_string();
        let cause = "it does not run as a Heddle plugin, so no pod or container can start";
        return Some(NodeProblem::error(program, cause, remedy));
    }
    let damaged = match upkeep::examine(bin) {
        Ok(damaged) => damaged,
        Err(error) => return Some(NodeProblem::unknown(bin.display(), error)),
    };
    let (first, others) = damaged.split_first()?;
    let Damage { path, kind } = first;
    let path = path.display().to_string();
    let cause = match others.len() {
        0 => kind.to_string(),
        count => format!("{kind}, and {count} more plugins are damaged"),
    };
    Some(if first.is_essential() {
        NodeProblem::error(path, cause, remedy)
    } else {
        NodeProblem::warning(path, cause, remedy)
    })
}

/// Returns an error if a network configuration is not valid JSON.
fn syntax_error(path: &Path) -> Option<NodeProblem> {
    // If this user cannot read the file, assume that it is valid. The runtime reads it as root.
    let json = files::read(path).ok()?;
    let error = serde_json::from_slice::<Value>(&json).err()?;
    let error = describe_json_error(&error, &String::from_utf8_lossy(&json));
    Some(NodeProblem::error(
        path.display(),
        format!("the runtime cannot parse it: {error}"),
        "correct the file, or remove it",
    ))
}
