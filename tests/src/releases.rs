//! Finds the binaries of a release, which is identified by its commit.
mod programs;

use std::env;
use std::path::PathBuf;

use anyhow::ensure;

pub use self::programs::Programs;
use crate::{Result, find};

/// The last release.
pub const PREVIOUS: &str = "32304a35";

/// The directory with `heddle` and `heddle-cni` of a release, below `$HEDDLE_RELEASES` or
/// `target/tools`.
pub fn directory(commit: &str) -> Result<PathBuf> {
    let releases = env::var_os("HEDDLE_RELEASES").unwrap_or_else(|| "target/tools".into());
    let directory = find::workspace().join(releases).join(commit).join("bin");
    ensure!(
        directory.join("heddle").is_file() && directory.join("heddle-cni").is_file(),
        "the release {commit} is not built: run `make programs-of-{commit}`"
    );
    Ok(directory)
}
