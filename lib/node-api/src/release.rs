//! The oldest supported release. The same limit applies to peers, to the local daemon that a
//! command talks to, and to the release that an upgrade starts from.

use semver::Version;

/// The oldest supported release. It displays as `0.7.0`.
pub const OLDEST_SUPPORTED: Version = Version::new(0, 7, 0);

/// Whether `version` is older than [`OLDEST_SUPPORTED`]. Pre-releases of that version count as
/// older.
///
/// Every release reports a semantic version. Any other string comes from a custom build whose age
/// is unknown, so the result is false.
pub fn is_too_old(version: &str) -> bool {
    Version::parse(version).is_ok_and(|version| version < OLDEST_SUPPORTED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_versions_before_the_oldest_supported_release_are_too_old() {
        let oldest = OLDEST_SUPPORTED.to_string();
        for version in ["0.0.9", &format!("{oldest}-rc.1")] {
            assert!(is_too_old(version), "{version}");
        }
        let build = format!("{oldest}+build.1");
        let own = env!("CARGO_PKG_VERSION");
        for version in [&oldest, &build, own, "0.100.0", "1.0.0-rc.1", "", "custom"] {
            assert!(!is_too_old(version), "{version}");
        }
    }
}
