//! Explains why the daemon cannot use a path that root can use in a shell.
//!
//! The systemd unit and the DaemonSet mount all but a few directories read-only. The unit grants
//! neither `CAP_DAC_OVERRIDE` nor `CAP_DAC_READ_SEARCH`, so the daemon is subject to the
//! permissions on other users' files (capabilities(7)).

use std::os::unix::fs::MetadataExt;
use std::path::{Display, Path};

use nix::errno::Errno;
use nix::unistd::{AccessFlags, access, geteuid};

use crate::Problem;

/// Checks that the daemon's restrictions don't prevent it from reading a file. `subject` is the
/// setting or option that names the file.
///
/// # Errors
/// If they do. Other errors, such as a missing file, are left to the code that reads the file.
pub fn check_readable(subject: &str, file: &Path) -> Result<(), Problem> {
    check_file(subject, file, |obstacle| {
        format!(
            "run `chgrp 0 {obstacle} && chmod g+rX {obstacle}`, or use a copy that belongs to root"
        )
    })
}

/// Like [`check_readable`], but for the configuration file, which no other user may read.
///
/// # Errors
/// See [`check_readable`].
pub fn check_configuration(file: &Path) -> Result<(), Problem> {
    check_file("configuration", file, |obstacle| {
        format!("run `chown root {obstacle} && chmod u+rX {obstacle}`")
    })
}

/// Fails if the daemon runs as root but still cannot read `file`. `remedy` receives the file or
/// directory that blocks access.
fn check_file(subject: &str, file: &Path, remedy: fn(Display) -> String) -> Result<(), Problem> {
    // The daemon's restrictions are to blame only if root gets "permission denied".
    if access(file, AccessFlags::R_OK) != Err(Errno::EACCES) || !geteuid().is_root() {
        return Ok(());
    }
    let (obstacle, owner) = last_visible(file);
    let cause = format!(
        "cannot read {}, because {}",
        file.display(),
        foreign_owner_cause(obstacle, owner)
    );
    Err(Problem::new(subject, cause).with_remedy(remedy(obstacle.display())))
}

/// Checks that the daemon's restrictions don't prevent it from creating a directory, or files in
/// it.
///
/// # Errors
/// If they do.
pub fn check_writable(subject: &str, directory: &Path) -> Result<(), Problem> {
    let (obstacle, owner) = last_visible(directory);
    let result = access(obstacle, AccessFlags::W_OK | AccessFlags::X_OK);
    let directory = directory.display();
    let problem = |cause: &str| {
        Problem::new(
            subject,
            format!("cannot write to {directory}, because {cause}"),
        )
    };
    match result {
        Err(Errno::EROFS) => {
            let remedy = format!(
                "create it, and add `ReadWritePaths={directory}` to the section [Service] with `systemctl edit heddle`, or in a pod mount \
                 a hostPath volume there"
            );
            Err(problem("it is read-only for the daemon").with_remedy(remedy))
        }
        Err(Errno::EACCES) if geteuid().is_root() => {
            let remedy = format!(
                "on the node, run `chown root {0} && chmod u+rwx {0}`",
                obstacle.display()
            );
            Err(problem(&foreign_owner_cause(obstacle, owner)).with_remedy(remedy))
        }
        // Other errors are left to the code that writes the files.
        _ => Ok(()),
    }
}

/// Returns the path or its nearest ancestor whose metadata the daemon can read, with the owner's
/// uid.
fn last_visible(path: &Path) -> (&Path, u32) {
    path.ancestors()
        .find_map(|path| Some((path, path.metadata().ok()?.uid())))
        .unwrap_or((path, 0))
}

/// The part of a message that blames the owner of `path`.
fn foreign_owner_cause(path: &Path, owner: u32) -> String {
    format!(
        "{} belongs to user {owner} and the daemon cannot override permissions",
        path.display()
    )
}
