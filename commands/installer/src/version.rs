//! The versions of Heddle's binaries.

use std::path::Path;

use semver::Version;

use super::error::{Error, Result};
use super::program;

/// Runs `heddle` or `heddle-cni` to get its version, such as `1.2.0`.
///
/// # Errors
/// If the binary does not run on this machine.
pub fn version_of(binary: &Path) -> Result<String> {
    let output = program::run(binary, "--version").map_err(|source| Error::NotExecutable {
        path: binary.to_owned(),
        source,
    })?;
    let version = output.split_whitespace().nth(1).unwrap_or_default();
    Ok(version.to_owned())
}

/// Whether `version` is a later release than `other`. False if either is not a semantic version.
pub fn is_newer(version: &str, other: &str) -> bool {
    match (Version::parse(version), Version::parse(other)) {
        (Ok(version), Ok(other)) => version.cmp_precedence(&other).is_gt(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_sort_numerically_and_after_their_release_candidates() {
        for (newer, older) in [("0.10.0", "0.9.0"), ("1.0.0", "1.0.0-rc.1")] {
            assert!(is_newer(newer, older) && !is_newer(older, newer));
        }
        assert!(!is_newer("1.0.0+b", "1.0.0+a"));
        assert!(!is_newer("", "1.0.0"));
    }
}
