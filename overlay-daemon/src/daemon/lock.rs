//! Ensures that only one daemon uses a run directory.

use std::fs::{self, File, TryLockError};
use std::os::unix::fs::OpenOptionsExt;

use nix::fcntl::OFlag;
use node_api::Problem;
use node_api::config::Config;
use node_host::run_files;

/// Locks `run_dir` until the returned file is closed. Unprivileged processes must not be able to
/// open the file at all: flock(2) doesn't need write access, so they could stop the daemon from
/// starting.
pub(super) fn lock(config: &Config) -> Result<File, Problem> {
    let path = config.run_dir.join(run_files::LOCK);
    let failed = |error: std::io::Error| {
        let problem = Problem::new(path.display(), format!("cannot lock the file: {error}"));
        problem.with_remedy("run as root, or set \"run_dir\"")
    };
    fs::create_dir_all(&config.run_dir).map_err(failed)?;
    let file = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .custom_flags((OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK).bits())
        .open(&path)
        .map_err(failed)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Problem::new(
            path.display(),
            "another heddle daemon is running and holds this lock",
        )),
        Err(TryLockError::Error(error)) => Err(failed(error)),
    }
}
