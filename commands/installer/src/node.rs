//! Restores the node for `--uninstall`. After the last pod is deleted, the plugins keep some state
//! for the next one: bridges and their addresses, IP forwarding, lock files, and the example
//! network's last assigned addresses. This module removes it.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use netlink::{Handle, Link, link, sysctl};

use super::error::{Error, Result};
use super::files;
use super::notice::{Notice, Report};

/// Alias of the bridges created by the `bridge` plugin (`plugins/src/bridge/device.rs`).
const BRIDGE_ALIAS: &str = "heddle";
/// The aliases of links that belong to a pod start with this.
const POD_ALIAS_PREFIX: &str = "heddle/";
/// The lock that ADD holds while it attaches a pod to a bridge (`plugins/src/shared/lock.rs`).
const HOST_LOCK: &str = "/run/heddle-cni/host.lock";
/// The sysctls that plugins enabled (`plugins/src/shared/forwarding.rs`).
const ENABLED_SYSCTLS: &str = "/run/heddle-cni/forwarding";
const RUN_DIR: &str = "/run/heddle-cni";
/// The leases of the network in `conf/10-heddle.conflist`.
const LEASES: &str = "/var/lib/cni/networks/heddle";
/// The index of these leases (`ipam/src/host_local/conf.rs`).
const LEASE_INDEX: &str = "/var/lib/cni/networks/.heddle/heddle";
/// The names of the containers that have these leases.
const LEASE_NAMES: &str = "/var/lib/cni/networks/.heddle/.names/heddle";
/// Where the IPAM plugin remembers which address each of this network's containers last had
/// (`ipam/src/host_local/conf.rs`).
const LEASE_MEMORY: &str = "/var/lib/cni/heddle-addresses/heddle";
/// Container runtimes and plugins create these directories when they need them.
const SHARED_DIRS: [&str; 6] = [
    "/var/lib/cni",
    "/var/lib/cni/heddle-addresses",
    "/var/lib/cni/networks",
    "/var/lib/cni/networks/.heddle",
    "/var/lib/cni/networks/.heddle/.names",
    "/var/lib/cni/results",
];

/// Removes what the plugins keep on the node, unless there are still pods. Returns `false` if it
/// found neither pods nor anything to remove.
///
/// # Errors
/// The first error; the removal can be repeated.
pub fn restore(dry_run: bool, report: Report) -> Result<bool> {
    // The lock keeps ADD from using a bridge while we remove it. Carry on if locking fails: the
    // file only exists once there has been a pod, and a user who can't open it can't remove a
    // bridge either.
    let _lock = lock_host();
    let mut handle = Handle::new()?;
    let links = handle.links()?;
    let (own_bridges, other_bridges): (Vec<_>, Vec<_>) = links
        .iter()
        .filter(|link| link.kind.as_deref() == Some("bridge"))
        .partition(|link| link.alias.as_deref() == Some(BRIDGE_ALIAS));
    let links_of_pods = links
        .iter()
        .filter(|link| belongs_to_pod(link, &own_bridges))
        .count();
    if links_of_pods > 0 {
        report(&Notice::PodsRemain(links_of_pods));
        return Ok(true);
    }

    let mut objects = Vec::new();
    for bridge in own_bridges {
        if !dry_run {
            handle.execute(vec![link::delete(bridge.index)])?;
        }
        objects.push(format!("the bridge {}", bridge.name));
    }
    // The containers on another program's bridge also need forwarding.
    if other_bridges.is_empty() {
        for key in files::read_text(ENABLED_SYSCTLS.as_ref())?.lines() {
            if !dry_run {
                sysctl::ensure(key, "0")?;
            }
            objects.push(format!("the setting {key} = 1"));
        }
    }
    objects.extend(remove_state_dirs(dry_run)?);
    if objects.is_empty() {
        return Ok(false);
    }
    report(&Notice::NodeRestored { objects, dry_run });
    Ok(true)
}

/// Waits for [`HOST_LOCK`], which is held until the file is closed.
fn lock_host() -> io::Result<File> {
    let file = File::open(HOST_LOCK)?;
    file.lock()?;
    Ok(file)
}

/// Whether a link has the alias of a pod's link, or is a port of one of the plugins' bridges.
fn belongs_to_pod(link: &Link, own_bridges: &[&Link]) -> bool {
    let alias = link.alias.as_deref().unwrap_or_default();
    let is_port = own_bridges
        .iter()
        .any(|bridge| link.master == Some(bridge.index));
    // The daemon's multicast port is a VXLAN device, and doesn't count.
    alias.starts_with(POD_ALIAS_PREFIX) || (is_port && link.vxlan.is_none())
}

/// Removes the plugins' run directory, and the example network's directories unless it has a lease.
/// Returns the directories that existed.
fn remove_state_dirs(dry_run: bool) -> Result<Vec<String>> {
    let mut dirs = vec![RUN_DIR];
    if !has_lease(Path::new(LEASES))? {
        dirs.extend([LEASES, LEASE_INDEX, LEASE_NAMES, LEASE_MEMORY]);
    }
    let mut removed = Vec::new();
    for dir in dirs.into_iter().filter(|dir| Path::new(dir).exists()) {
        let path = Path::new(dir);
        let removal = match dir {
            _ if dry_run => Ok(()),
            LEASES => cni::files::remove_own(path, cni::files::belongs_to_leases).map(drop),
            _ => fs::remove_dir_all(path),
        };
        removal.map_err(Error::file("remove", path))?;
        removed.push(dir.to_owned());
    }
    if !dry_run {
        files::remove_empty_dirs(SHARED_DIRS.map(PathBuf::from));
    }
    Ok(removed)
}

/// Whether the directory contains a lease, i.e. a file named after an IP address.
fn has_lease(dir: &Path) -> Result<bool> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(Error::file("read", dir)(error)),
    };
    for entry in entries {
        let name = entry.map_err(Error::file("read", dir))?.file_name();
        let is_address = name
            .to_str()
            .is_some_and(|name| name.parse::<IpAddr>().is_ok());
        if is_address {
            return Ok(true);
        }
    }
    Ok(false)
}
