//! What plugins keep for the next pod after the last one is deleted: bridges with their addresses, IP forwarding, lock files, and the
//! last addresses of the example network.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use netlink::{Handle, Link, link, sysctl};

use super::error::{Error, Result};
use super::files;
use super::notice::{Notice, Report};

/// The alias of bridges that the plugin `bridge` created (`plugins/src/bridge/device.rs`).
const BRIDGE_ALIAS: &str = "heddle";
/// The aliases of links that belong to a pod start with this.
const POD_ALIAS_PREFIX: &str = "heddle/";
/// The lock that ADD holds while it attaches a pod to a bridge (`plugins/src/lock.rs`).
const HOST_LOCK: &str = "/run/heddle-cni/host.lock";
/// The sysctls that plugins enabled (`plugins/src/forwarding.rs`).
const ENABLED_SYSCTLS: &str = "/run/heddle-cni/forwarding";
const RUN_DIR: &str = "/run/heddle-cni";
/// The leases of the network in `conf/10-heddle.conflist`.
const LEASES: &str = "/var/lib/cni/networks/heddle";
/// Their index (`ipam/src/host_local/conf.rs`).
const LEASE_INDEX: &str = "/var/lib/cni/networks/.heddle/heddle";
/// Their names.
const LEASE_NAMES: &str = "/var/lib/cni/networks/.heddle/.names/heddle";
/// Container runtimes and plugins create these directories when they need them.
const SHARED_DIRS: [&str; 5] = [
    "/var/lib/cni",
    "/var/lib/cni/networks",
    "/var/lib/cni/networks/.heddle",
    "/var/lib/cni/networks/.heddle/.names",
    "/var/lib/cni/results",
];

/// Removes it, unless there are still pods. Returns `false` if there was nothing.
///
/// # Errors
/// The first error; the removal can be repeated.
pub fn restore(dry_run: bool, report: Report) -> Result<bool> {
    // The plugins create the file with the first pod.
    let _lock = File::open(HOST_LOCK).and_then(|file| file.lock().map(|()| file));
    let mut handle = Handle::new()?;
    let links = handle.links()?;
    let (own, others): (Vec<_>, Vec<_>) = links
        .iter()
        .filter(|link| link.kind.as_deref() == Some("bridge"))
        .partition(|link| link.alias.as_deref() == Some(BRIDGE_ALIAS));
    let is_of_a_pod = |link: &&Link| {
        let alias = link.alias.as_deref().unwrap_or_default();
        let is_port = own.iter().any(|bridge| link.master == Some(bridge.index));
        // The daemon's port for multicast is a VXLAN device.
        alias.starts_with(POD_ALIAS_PREFIX) || (is_port && link.vxlan.is_none())
    };
    let links_of_pods = links.iter().filter(is_of_a_pod).count();
    if links_of_pods > 0 {
        report(&Notice::PodsRemain(links_of_pods));
        return Ok(true);
    }

    let mut objects = Vec::new();
    for bridge in own {
        if !dry_run {
            handle.execute(vec![link::delete(bridge.index)])?;
        }
        objects.push(format!("the bridge {}", bridge.name));
    }
    // The containers on another bridge also need it.
    if others.is_empty() {
        for key in enabled_sysctls()? {
            if !dry_run {
                sysctl::ensure(&key, "0")?;
            }
            objects.push(format!("the setting {key} = 1"));
        }
    }
    let mut dirs = vec![RUN_DIR];
    if !has_lease(Path::new(LEASES))? {
        dirs.extend([LEASES, LEASE_INDEX, LEASE_NAMES]);
    }
    for dir in dirs.into_iter().filter(|dir| Path::new(dir).exists()) {
        if !dry_run {
            fs::remove_dir_all(dir).map_err(Error::file("remove", Path::new(dir)))?;
        }
        objects.push(dir.to_owned());
    }
    if !dry_run {
        files::remove_empty_dirs(SHARED_DIRS.map(PathBuf::from));
    }
    if objects.is_empty() {
        return Ok(false);
    }
    report(&Notice::NodeRestored { objects, dry_run });
    Ok(true)
}

fn enabled_sysctls() -> Result<Vec<String>> {
    match cni::files::read_text(ENABLED_SYSCTLS.as_ref()) {
        Ok(text) => Ok(text.lines().map(str::to_owned).collect()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(Error::file("read", Path::new(ENABLED_SYSCTLS))(error)),
    }
}

/// Whether the directory contains a lease, which is a file with the name of its address.
fn has_lease(dir: &Path) -> Result<bool> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(Error::file("read", dir)(error)),
    };
    let mut names = entries.flatten().map(|entry| entry.file_name());
    Ok(names.any(|name| {
        name.to_str()
            .is_some_and(|name| name.parse::<IpAddr>().is_ok())
    }))
}
