//! The network namespaces of this host's containers, found by name (`ip netns`, Docker) or by
//! process.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::Netns;

/// Lists every network namespace except the calling thread's, once each, with a path to it.
///
/// Only namespaces visible to this process are listed. Paths that can't be opened are silently
/// skipped, because that is normal: processes exit at any time, and we may not inspect all of them.
/// Without `/proc`, the list is empty.
pub fn all() -> impl Iterator<Item = (PathBuf, Netns)> {
    let own = Netns::current().ok();
    let mut seen_inodes = BTreeSet::new();
    let named = paths_in(Path::new("/run/netns"));
    // Without CAP_SYS_PTRACE, which Docker's driver lacks, the namespaces of most processes cannot
    // be opened.
    let of_docker = paths_in(Path::new("/run/docker/netns"));
    let paths = named.chain(of_processes()).chain(of_docker);
    paths.filter_map(move |path| {
        let netns = open_if_new(&path, &mut seen_inodes)?;
        // Skip a namespace that might be our own, so that no caller mistakes the host for a
        // container.
        let is_own = netns.is_same(own.as_ref()?).ok()?;
        (!is_own).then_some((path, netns))
    })
}

/// Opens the namespace at `path` and adds it to `seen_inodes`. Returns `None` if it was already
/// seen or can't be opened: its process exited or may not be inspected, or the file is a leftover
/// mount point.
fn open_if_new(path: &Path, seen_inodes: &mut BTreeSet<u64>) -> Option<Netns> {
    let inode = fs::metadata(path).ok()?.ino();
    let is_new = seen_inodes.insert(inode);
    if !is_new {
        return None;
    }
    Netns::open(path).ok()
}

/// `/proc/PID/ns/net` for each process.
fn of_processes() -> impl Iterator<Item = PathBuf> {
    let processes = paths_in(Path::new("/proc")).filter(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.bytes().all(|byte| byte.is_ascii_digit())
    });
    processes.map(|process| process.join("ns/net"))
}

/// Lists a directory, ignoring errors. They are normal here: most hosts lack some of the
/// directories, only root may read Docker's, and `/proc` entries vanish while we list them.
fn paths_in(directory: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten();
    entries.filter_map(|entry| Some(entry.ok()?.path()))
}
