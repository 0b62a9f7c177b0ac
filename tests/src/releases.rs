//! The releases whose programs the tests run, by their commits.
use std::env;
use std::path::PathBuf;

use anyhow::ensure;

use crate::{Result, find};

/// The last release.
pub const PREVIOUS: &str = "d0feab5c";
/// 0.4.0, the last release without `heddle config set` and without reservations of names.
pub const V0_4: &str = "b69c4c3d";
/// 0.3.0, the last release that lets Docker create `docker_gwbridge`.
pub const V0_3: &str = "0b3aa207";
/// 0.2.0, the last release whose plugins save no records.
pub const V0_2: &str = "4c1992c0";
/// The last release without networks and relays.
pub const OLDER: &str = "8ead46c2";
/// The first release that forms a cluster with today's programs.
pub const OLDEST: &str = "322f57a";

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
