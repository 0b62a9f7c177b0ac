//! The network namespaces of this host's containers, found by name (`ip netns`, Docker) or by process.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::Netns;

/// All namespaces except that of this process, each once, with a path that refers to it.
pub fn all() -> impl Iterator<Item = (PathBuf, Netns)> {
    let own = Netns::current().ok();
    let mut seen = BTreeSet::new();
    let named = entries(Path::new("/run/netns"));
    // Without CAP_SYS_PTRACE, which Docker's driver lacks, the namespaces of most processes cannot be opened.
    let of_docker = entries(Path::new("/run/docker/netns"));
    named
        .chain(of_processes())
        .chain(of_docker)
        .filter_map(move |path| {
            let inode = fs::metadata(&path).ok()?.ino();
            if !seen.insert(inode) {
                return None;
            }
            let netns = Netns::open(&path).ok()?;
            let is_own = netns.is_same(own.as_ref()?).ok()?;
            (!is_own).then_some((path, netns))
        })
}

fn of_processes() -> impl Iterator<Item = PathBuf> {
    let paths = entries(Path::new("/proc")).filter(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.bytes().all(|byte| byte.is_ascii_digit())
    });
    paths.map(|path| path.join("ns/net"))
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten();
    entries.filter_map(|entry| Some(entry.ok()?.path()))
}
