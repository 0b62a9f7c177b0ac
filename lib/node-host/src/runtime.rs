//! The runtime side of CNI, for commands that create or garbage-collect pods on this node.

use std::env;
use std::net::IpAddr;

use cni::runtime::{CACHE_DIR, Runtime, RuntimeConf};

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

pub fn pod_name(attachment: &RuntimeConf) -> Option<String> {
    PodName::of(attachment).map(|name| name.to_string())
}

/// Whether an address leased to this attachment is actually configured in the container. Docker's
/// driver leases one of each family, even for a network without IPv6.
pub fn is_configured(attachment: &RuntimeConf, address: IpAddr) -> bool {
    let details = attachment.capability_args.get(DOCKER_DETAILS);
    address.is_ipv4() || details.is_none_or(|details| details["has_ipv6"] != false)
}
