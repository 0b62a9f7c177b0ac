//! Finds podman containers that use both podman's name server and ours. podman lists the servers in
//! arbitrary order, and the first one answers that the other's names don't exist.

use std::fs;

use node_host::runtime;

use super::context::Context;
use super::problem::NodeProblem;

/// aardvark-dns's configuration directory. It has one file per network, with one line per container
/// that starts with the container's id (aardvark-dns, `config.md`).
const AARDVARK_NETWORKS: &str = "/run/containers/networks/aardvark-dns";

/// `None` unless both servers are in use on this host.
pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    if !context.config.names {
        return None;
    }
    let networks: Vec<String> = fs::read_dir(AARDVARK_NETWORKS)
        .ok()?
        .flatten()
        .filter_map(|entry| fs::read_to_string(entry.path()).ok())
        .collect();
    let ids: Vec<&str> = networks
        .iter()
        .flat_map(|network| network.lines())
        .filter_map(|line| line.split(' ').next())
        .collect();
    let mut problems = Vec::new();
    for container in runtime::local().attachments(&context.config.network) {
        let id = &container.attachment.container_id;
        if ids.contains(&id.as_str()) {
            let name = runtime::pod_name(&container).unwrap_or_else(|| id.clone());
            problems.push(NodeProblem::warning(
                format!("container {name}"),
                "it is also in a podman network with its own DNS server, so it may resolve the names of only one network",
                "create its other networks with `podman network create --driver heddle`, or with --disable-dns",
            ));
        }
    }
    problems.dedup();
    Some(problems)
}
