//! Carries the configuration in force across a reload that the operator has not asked for, such as
//! the one that starts WireGuard. The file on disk may have edits that are unfinished or invalid.
//!
//! The text contains secrets, so it travels in a memfd that the new process inherits. Only those
//! who may read the daemon's memory can open it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::{IntoRawFd, RawFd};
use std::path::{Path, PathBuf};

use nix::sys::memfd::{MFdFlags, memfd_create};
use node_api::Problem;
use node_api::config::Config;
use node_api::host::access;
use tracing::warn;

const MEMFD_NAME: &str = "heddle-config";

/// The daemon's configuration file.
#[allow(missing_debug_implementations, reason = "it contains secrets")]
pub struct ConfigFile {
    pub path: PathBuf,
    /// The content that is in force.
    pub text: String,
}

impl ConfigFile {
    /// Takes the text that the previous process has kept, or else reads the file.
    pub fn open(path: &Path) -> Result<Self, Problem> {
        let text = match take_kept() {
            Some(text) => text,
            None => read(path)?,
        };
        let path = path.to_owned();
        Ok(Self { path, text })
    }

    /// Makes [`Self::open`] return the same text after execve(2).
    pub(super) fn keep_for_next_process(&self) {
        if let Err(error) = keep(&self.text) {
            warn!(%error, "cannot keep the configuration in force, so its file is read again");
        }
    }
}

/// Reads the file as it is on disk.
pub(super) fn read(path: &Path) -> Result<String, Problem> {
    access::check_configuration(path)?;
    Config::read_file(path)
}

fn keep(text: &str) -> io::Result<()> {
    let mut memfd = File::from(memfd_create(MEMFD_NAME, MFdFlags::empty())?);
    memfd.write_all(text.as_bytes())?;
    let _left_open = memfd.into_raw_fd();
    Ok(())
}

/// Reads and closes the inherited memfd, if there is one.
fn take_kept() -> Option<String> {
    let target = PathBuf::from(format!("/memfd:{MEMFD_NAME} (deleted)"));
    let entry = fs::read_dir("/proc/self/fd")
        .ok()?
        .flatten()
        .find(|entry| fs::read_link(entry.path()).is_ok_and(|link| link == target))?;
    let text = fs::read_to_string(entry.path());
    let descriptor: RawFd = entry.file_name().to_str()?.parse().ok()?;
    // Linux releases the descriptor even if close(2) fails.
    let _ = nix::unistd::close(descriptor);
    text.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kept_text_replaces_the_file_once() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("heddle.toml");
        fs::write(&path, "vni = 1").unwrap();
        let in_force = ConfigFile::open(&path).unwrap();
        fs::write(&path, "vni = 2").unwrap();
        in_force.keep_for_next_process();
        assert_eq!(ConfigFile::open(&path).unwrap().text, "vni = 1");
        assert_eq!(ConfigFile::open(&path).unwrap().text, "vni = 2");
    }
}
