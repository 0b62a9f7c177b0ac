//! The files of a snapshot: kind, mode and content.
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;

use anyhow::Context;

use crate::Result;

/// One line for each file and directory in `roots`.
pub(super) fn lines(roots: &[&str]) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    for root in roots {
        walk(Path::new(root), &mut lines).with_context(|| format!("cannot read {root}"))?;
    }
    Ok(lines)
}

fn walk(dir: &Path, lines: &mut Vec<String>) -> Result {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        // The plugins never delete their lock files.
        if path == Path::new("/run/heddle-cni") {
            continue;
        }
        match describe(&path, lines) {
            // A running program, such as a container runtime, has just deleted it.
            Err(_)
                if fs::symlink_metadata(&path)
                    .is_err_and(|error| error.kind() == ErrorKind::NotFound) => {}
            outcome => outcome?,
        }
    }
    Ok(())
}

fn describe(path: &Path, lines: &mut Vec<String>) -> Result {
    let metadata = fs::symlink_metadata(path)?;
    let (kind, mode) = (metadata.file_type(), metadata.permissions().mode() & 0o7777);
    let name = path.display();
    if kind.is_dir() {
        lines.push(format!("file {name}/ {mode:o}"));
        walk(path, lines)?;
    } else if kind.is_symlink() {
        lines.push(format!("file {name} -> {}", fs::read_link(path)?.display()));
    } else if kind.is_socket() || kind.is_fifo() {
        lines.push(format!(
            "file {name} {mode:o} {}",
            if kind.is_socket() { "socket" } else { "fifo" }
        ));
    } else if path.parent() == Some(Path::new("/run/netns")) {
        // A mounted namespace cannot be read.
        let mounted = fs::read(path).is_err();
        lines.push(format!(
            "file {name} {}",
            if mounted { "netns" } else { "plain" }
        ));
    } else {
        let bytes = fs::read(path).with_context(|| format!("{name}"))?;
        lines.push(format!(
            "file {name} {mode:o} {:?}",
            String::from_utf8_lossy(&bytes)
        ));
    }
    Ok(())
}
