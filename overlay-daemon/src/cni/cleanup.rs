//! Removes the conflist, and whatever the plugins left behind for its network.

use netlink::{Handle, link};
use node_api::Problem;
use node_api::config::{Config, MembershipKind};
use node_api::names::BRIDGE_ALIAS;
use node_api::tunnels::EncryptionMode;
use node_host::is_pod_port;
use node_host::{leases, runtime};

use super::conflist::Conflist;
use crate::core::Cleanup;

/// Removes the conflist, the bridge and the rules for former pods. If no leases remain, also
/// removes the pods' files.
pub(super) fn remove_all(config: &Config, cleanup: &mut Cleanup) {
    let conflist = Conflist::new(config, EncryptionMode::stored(config));
    cleanup.record(conflist.path().display(), conflist.remove());
    cleanup.record(&config.bridge, delete_bridge(config));
    // Restoring a saved ruleset may have brought back rules for former pods.
    let repaired = cni_plugins::repair::tables().map(|outcome| !outcome.restored.is_empty());
    let rules = if config.membership == MembershipKind::Kubernetes {
        "rules of former pods"
    } else {
        "rules of former containers"
    };
    cleanup.record(rules, repaired.map_err(|error| Problem::new(rules, error)));
    match leases::leases(&config.network) {
        Ok(leases) if leases.is_empty() => remove_files_of_pods(&config.network, cleanup),
        Ok(_) => {}
        Err(problem) => cleanup.problems.push(problem),
    }
}

/// Removes files left by pods that never got a DEL because the host rebooted. Such files normally
/// stay until the address is reused, which never happens if the subnet has changed.
fn remove_files_of_pods(network: &str, cleanup: &mut Cleanup) {
    let leases = leases::directory(network);
    cleanup.remove_files(&leases, cni::files::belongs_to_leases);
    // Only `heddle-host-local` uses these hidden directories, so every file in them is ours.
    cleanup.remove_files(&ipam::index_directory(&leases), |_| true);
    cleanup.remove_files(&ipam::names_directory(&leases), |_| true);
    cleanup.remove_files(&ipam::memory_directory(&leases), |_| true);
    runtime::local().forget(network);
}

/// Deletes the bridge if `heddle-bridge` created it. Returns whether there was such a bridge.
fn delete_bridge(config: &Config) -> Result<bool, Problem> {
    let Some(index) = unused_bridge(config)? else {
        return Ok(false);
    };
    Handle::new()?.execute_ignoring(vec![link::delete(index)], netlink::Error::is_not_found)?;
    Ok(true)
}

/// The index of the bridge, if `heddle-bridge` created it. Fails if the bridge still has pods.
pub(super) fn unused_bridge(config: &Config) -> Result<Option<u32>, Problem> {
    let mut handle = Handle::new()?;
    let bridge = handle.link(&config.bridge)?;
    let Some(bridge) = bridge.filter(|bridge| bridge.alias.as_deref() == Some(BRIDGE_ALIAS)) else {
        return Ok(None);
    };
    let links = handle.links()?;
    if links.iter().any(|link| is_pod_port(link, bridge.index)) {
        let (cause, first_step) = if config.membership == MembershipKind::Kubernetes {
            ("it still has pods attached", "drain the node")
        } else {
            (
                "it still has containers attached",
                "remove the containers that `heddle pods` lists",
            )
        };
        return Err(Problem::new(&config.bridge, cause)
            .with_remedy(format!("{first_step}, then run `heddle cleanup` again")));
    }
    Ok(Some(bridge.index))
}
