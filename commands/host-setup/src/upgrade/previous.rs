//! The binaries that an upgrade puts back if the new daemon does not work.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use cli_common::output::{Failure, Result};
use cni::files::{self, Durability};
use installer::is_same_file;

use crate::location;
use crate::process::{have_same_content, output_of};

/// The copies are kept under the installation prefix because they must be executable, and `/var`
/// and `/tmp` are often mounted with noexec.
const DIRECTORY: &str = ".heddle-previous";

/// Copies of the daemon and the plugins that ran before the upgrade. If the upgrade is interrupted,
/// the copies stay, so that the next attempt can also roll back to them.
pub struct Previous {
    prefix: PathBuf,
    directory: PathBuf,
}

impl Previous {
    /// `installed` is the path of the installed `heddle` binary.
    pub fn of(installed: &Path) -> Self {
        let prefix = location::prefix(installed).unwrap_or(location::default_prefix());
        Self {
            prefix: prefix.to_owned(),
            directory: prefix.join(DIRECTORY),
        }
    }

    pub fn exists(&self) -> bool {
        self.heddle().exists()
    }

    /// Saves the running `daemon` and the `plugins`.
    pub fn save(&self, daemon: &Path, plugins: &Path) -> Result<()> {
        // If we already have a copy of this daemon, an interrupted upgrade saved it. That upgrade
        // may have replaced the installed plugins since, so keep the existing copies.
        if have_same_content(daemon, &self.heddle()) {
            return Ok(());
        }
        self.remove();
        // Copy `heddle` last, so that its presence shows that both copies are complete.
        let saved = (DirBuilder::new().mode(0o700).create(&self.directory))
            .and_then(|()| copy(plugins, &self.directory.join("heddle-cni")))
            .and_then(|()| copy(daemon, &self.heddle()));
        saved.map_err(|error| {
            self.remove();
            Failure::new(format!(
                "cannot save the running binaries in {}: {error}: make sure that it is writable and has free space",
                self.directory.display()
            ))
        })
    }

    /// Reinstalls the saved binaries, together with the units and man pages of their release.
    #[allow(
        clippy::disallowed_methods,
        reason = "only the previous binary has the files of its release"
    )]
    pub fn install(&self) -> Result<()> {
        let mut command = Command::new(self.heddle());
        command.args(["install", "--daemon", "--prefix"]);
        output_of(command.arg(&self.prefix)).map(drop)
    }

    pub fn remove(&self) {
        // Ignore errors: the directory usually does not exist, and a leftover only wastes space.
        let _ = fs::remove_dir_all(&self.directory);
    }

    fn heddle(&self) -> PathBuf {
        self.directory.join("heddle")
    }
}

/// Saves a binary as a hard link. A link is enough, because the installer replaces files instead of
/// writing to them. If the file has been deleted or is on another file system, copies its content
/// instead.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let path = from.canonicalize().ok();
    if path.is_some_and(|path| is_same_file(&path, from) && fs::hard_link(path, to).is_ok()) {
        return Ok(());
    }
    let mut source = File::open(from)?;
    files::replace_with(to, 0o755, Durability::Fsync, |file| {
        io::copy(&mut source, file).map(drop)
    })
}
