//! `heddle cleanup`: removes everything that the daemon created on this node.

use std::fs;
use std::io;
use std::path::Path;

use itertools::Itertools;
use netlink::nft::{self, Table};
use netlink::{Handle, link};

use super::conflist::Conflist;
use super::leases;
use crate::config::{Config, Encryption};
use crate::model::Problem;
use crate::model::names::{BRIDGE_ALIAS, POLICY_TABLE, TABLE};
use crate::reconcile::firewall::forward;
use crate::reconcile::observed::Observed;
use crate::reconcile::{closure, netlink_problem, sysctls, tunnels};

/// What could not be removed.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.iter().join("; "))]
pub struct Error(pub Vec<Problem>);

impl From<Problem> for Error {
    fn from(problem: Problem) -> Self {
        Self(vec![problem])
    }
}

/// Removes the conflist, the kernel objects and the files of the daemon, and restores the sysctls. Returns what was removed.
///
/// The claim of the node CIDR is deleted with the files. The electors release the node CIDR after its quarantine, or after
/// `heddle forget`.
///
/// # Errors
/// If there are pods on the bridge: a runtime needs the conflist to delete them, so nothing is removed. Otherwise everything
/// that could not be removed; the rest has been removed.
pub fn cleanup(config: &Config) -> Result<Vec<String>, Error> {
    let mut removed = Vec::new();
    let mut problems = Vec::new();
    let failed = |error: netlink::Error| netlink_problem(&error);
    let mut handle = Handle::new().map_err(failed)?;
    let bridge = unused_bridge(&mut handle, config)?;
    let conflist = Conflist::new(config);
    match conflist.remove() {
        Ok(true) => removed.push(conflist.path().display().to_string()),
        Ok(false) => {}
        Err(problem) => problems.push(problem),
    }

    let observed = Observed::read(&mut handle).map_err(failed)?;
    let routes: Vec<_> = observed.routes.into_values().flatten().collect();
    let mut requests: Vec<_> = routes.iter().map(netlink::Route::delete).collect();
    requests.extend(observed.nexthops.values().map(netlink::Nexthop::delete));
    let devices = || observed.devices.iter().flat_map(|device| &device.link);
    requests.extend(devices().map(|link| link::delete(link.index)));
    let count = requests.len();
    match handle.execute(requests) {
        Err(error) if !error.is_not_found() => problems.push(netlink_problem(&error)),
        _ if count > 0 => {
            let others = [
                format!("{} routes", routes.len()),
                format!("{} nexthops", observed.nexthops.len()),
            ];
            let names = devices().map(|link| link.name.clone());
            removed.push(others.into_iter().chain(names).join(", "));
        }
        _ => {}
    }

    match tunnels::delete(&mut handle) {
        Ok(true) => removed.push("WireGuard devices".to_owned()),
        Ok(false) => {}
        Err(error) => problems.push(netlink_problem(&error)),
    }
    // Last, so that no packet is sent unencrypted before.
    let open = Config {
        encryption: Encryption::Off,
        ..config.clone()
    };
    match closure::apply_at_start(&open) {
        Ok(true) => removed.push("barriers for unencrypted packets".to_owned()),
        Ok(false) => {}
        Err(error) => problems.push(netlink_problem(&error)),
    }

    for table in [TABLE, POLICY_TABLE] {
        match delete_table(table) {
            Ok(true) => removed.push(format!("nftables table inet {}", table.name)),
            Ok(false) => {}
            Err(error) => problems.push(netlink_problem(&error)),
        }
    }
    match nft::Handle::new().and_then(|mut nft| forward::apply(&mut nft, &[])) {
        Ok(0) => {}
        Ok(_) => removed.push("rules in the iptables chain FORWARD".to_owned()),
        Err(error) => problems.push(netlink_problem(&error)),
    }
    if let Some(index) = bridge {
        match handle.execute(vec![link::delete(index)]) {
            Err(error) if !error.is_not_found() => problems.push(netlink_problem(&error)),
            _ => removed.push(config.bridge.clone()),
        }
    }
    match sysctls::restore(config) {
        Ok(restored) => removed.extend(restored),
        Err(failed) => problems.extend(failed),
    }
    let mut directories = vec![config.state_dir.clone(), config.run_dir.clone()];
    // `host-local` keeps its lock and the last address there.
    if leases::leases(&config.network).is_ok_and(|leases| leases.is_empty()) {
        directories.push(leases::directory(&config.network));
    }
    for directory in &directories {
        match remove_directory(directory) {
            Ok(true) => removed.push(directory.display().to_string()),
            Ok(false) => {}
            Err(error) => problems.push(Problem::new(
                directory.display(),
                format!("cannot remove the directory: {error}"),
            )),
        }
    }
    match problems.is_empty() {
        true => Ok(removed),
        false => Err(Error(problems)),
    }
}

/// Checks that [`cleanup`] would not refuse. Changes nothing.
///
/// # Errors
/// If there are pods on the bridge.
pub fn check(config: &Config) -> Result<(), Problem> {
    let mut handle = Handle::new().map_err(|error| netlink_problem(&error))?;
    unused_bridge(&mut handle, config).map(drop)
}

/// Removes a directory with its content. Returns false if it does not exist. A mount point remains, but is empty.
fn remove_directory(directory: &Path) -> io::Result<bool> {
    match fs::remove_dir_all(directory) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
            match fs::read_dir(directory)?.next() {
                None => Ok(true),
                Some(_) => Err(error),
            }
        }
        Err(error) => Err(error),
    }
}

/// Deletes a table of the daemon. Returns false if there is none.
///
/// # Errors
/// The kernel's error.
pub fn delete_table(table: Table) -> netlink::Result<bool> {
    nft::Handle::new()?.commit_with_retry(table, |nft, transaction| {
        let exists = !nft.chains(table)?.is_empty();
        if exists {
            transaction.delete_table();
        }
        Ok(exists)
    })
}

/// The index of the bridge, if `heddle-bridge` created it.
fn unused_bridge(handle: &mut Handle, config: &Config) -> Result<Option<u32>, Problem> {
    let failed = |error: netlink::Error| netlink_problem(&error);
    let bridge = handle.link(&config.bridge).map_err(failed)?;
    let Some(bridge) = bridge.filter(|bridge| bridge.alias.as_deref() == Some(BRIDGE_ALIAS)) else {
        return Ok(None);
    };
    let links = handle.links().map_err(failed)?;
    if links.iter().any(|link| link.master == Some(bridge.index)) {
        let cause = "it still has pods, which the runtime cannot delete without the conflist";
        return Err(Problem::new(&config.bridge, cause)
            .with_remedy("drain the node, then run `heddle cleanup` again"));
    }
    Ok(Some(bridge.index))
}
