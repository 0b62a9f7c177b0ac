//! Finds the nodes whose release is no longer supported.

use std::collections::BTreeMap;
use std::fmt;

use node_api::release::{OLDEST_SUPPORTED, is_too_old};

use super::groups::format_groups;

/// The nodes that run an unsupported release.
#[derive(Debug)]
pub struct TooOld<'a> {
    nodes_by_version: BTreeMap<&'a str, Vec<&'a str>>,
}

impl<'a> TooOld<'a> {
    /// Finds the unsupported nodes in `versions`, which yields each node's name and version.
    /// Returns `None` if all versions are supported.
    pub fn find(versions: impl IntoIterator<Item = (&'a str, &'a str)>) -> Option<Self> {
        let mut nodes_by_version: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (name, version) in versions {
            if is_too_old(version) {
                nodes_by_version.entry(version).or_default().push(name);
            }
        }
        (!nodes_by_version.is_empty()).then_some(Self { nodes_by_version })
    }

    pub fn remedy() -> String {
        format!(
            "upgrade to {OLDEST_SUPPORTED} first, or stop the node's containers and upgrade directly"
        )
    }
}

impl fmt::Display for TooOld<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let groups = format_groups(&self.nodes_by_version);
        write!(
            f,
            "too old: {groups}; the oldest supported release is {OLDEST_SUPPORTED}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unsupported_versions_are_listed() {
        let oldest = OLDEST_SUPPORTED.to_string();
        let supported = [("n1", oldest.as_str()), ("n2", "99.0.0")];
        assert!(TooOld::find(supported).is_none());
        let old = [("n3", "0.0.9"), ("n4", "0.0.8"), ("n5", "0.0.9")];
        let text = TooOld::find(supported.into_iter().chain(old))
            .unwrap()
            .to_string();
        assert!(
            text.starts_with("too old: 0.0.8 on n4; 0.0.9 on n3, n5; the"),
            "{text}"
        );
    }
}
