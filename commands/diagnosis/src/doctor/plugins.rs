//! A host with only the CNI plugins: they are installed, and runtimes can parse the network configurations.

use std::collections::BTreeSet;
use std::path::Path;

use cni::files;
use serde_json::Value;

use super::conflist::{byte_order_mark, network_configurations};
use super::context::Context;
use super::problem::Problem;

pub fn check(context: &mut Context) -> Option<Vec<Problem>> {
    let Ok((_, directory)) = installer::installed_plugins() else {
        return Some(vec![Problem::error(
            "Heddle",
            "neither the plugins nor the daemon are set up on this host",
            "heddle init creates a cluster, heddle join enters one, and heddle install adds only the plugins",
        )]);
    };
    // Nomad has a directory of its own.
    let directories = BTreeSet::from([&directory, &context.config.cni_conf_dir]);
    let problems = directories
        .into_iter()
        .flat_map(|directory| network_configurations(directory))
        .filter_map(|path| byte_order_mark(&path).or_else(|| syntax_error(&path)));
    Some(problems.collect())
}

fn syntax_error(path: &Path) -> Option<Problem> {
    let json = files::read(path).ok()?;
    let error = serde_json::from_slice::<Value>(&json).err()?;
    Some(Problem::error(
        path.display().to_string(),
        "the runtime cannot parse it",
        files::explain_json_error(&json, &error),
    ))
}
