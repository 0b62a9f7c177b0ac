//! The runtime side of CNI, for commands that create or garbage-collect pods on this node.

use std::collections::BTreeSet;
use std::env;
use std::net::IpAddr;

use cni::AddResult;
use cni::runtime::{CACHE_DIR, Runtime, RuntimeConf};

use crate::leases::leases;
use crate::pod_name::PodName;

/// The capability argument in which Docker's driver keeps its state. No plugin declares it.
pub const DOCKER_DETAILS: &str = "dev.heddle.docker";
/// The plugin directories if `CNI_PATH` is not set.
const PLUGIN_DIRS: &str = "/opt/cni/bin:/usr/lib/cni:/usr/libexec/cni";

/// A runtime that uses the plugins and cached results of this node.
pub fn local() -> Runtime {
    let dirs = env::var_os("CNI_PATH").unwrap_or_else(|| PLUGIN_DIRS.into());
    Runtime {
        path: env::split_paths(&dirs).collect(),
        cache_dir: CACHE_DIR.into(),
    }
}

/// The runtime's cached attachments to `network`, including those that were [`delegated`] to it.
pub fn attachments(network: &str) -> Vec<RuntimeConf> {
    let mut attachments = local().attachments(network);
    let delegated = delegated(network, &attachments);
    attachments.extend(delegated.into_iter().map(|(conf, _)| conf));
    attachments
}

/// The attachments that the runtime has cached under another network's name, because a plugin such
/// as Multus passed them on to `network`. They have a lease there, but are not in `direct`.
pub fn delegated<'a>(
    network: &str,
    direct: impl IntoIterator<Item = &'a RuntimeConf>,
) -> Vec<(RuntimeConf, AddResult)> {
    // Unreadable leases are reported by the commands that list them.
    let leases = leases(network).unwrap_or_default();
    let owners = leases.into_iter().filter_map(|lease| lease.owner);
    let mut missing: BTreeSet<_> = owners.map(|owner| owner.0).collect();
    for conf in direct {
        missing.remove(&conf.attachment);
    }
    if missing.is_empty() {
        return Vec::new();
    }
    let mut results = local().results_of_other_networks(network);
    results.retain(|(conf, _)| missing.remove(&conf.attachment));
    results
}

pub fn pod_name(attachment: &RuntimeConf) -> Option<String> {
    PodName::of(attachment).map(|name| name.to_string())
}

/// Whether an address leased to this attachment is actually configured in the container. Docker's
/// driver leases one of each family, even for a network without IPv6.
pub fn is_configured(attachment: &RuntimeConf, address: IpAddr) -> bool {
    let details = attachment.capability_args.get(DOCKER_DETAILS);
    address.is_ipv4() || details.is_none_or(|details| details["has_ipv6"] != false)
}
