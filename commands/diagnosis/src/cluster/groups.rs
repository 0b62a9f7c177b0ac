//! Formats lists of node names, and shortens long lists so that they fit on a line.

use std::collections::BTreeMap;

use itertools::Itertools;

/// How many nodes are named for each version or value.
const LISTED_NODES: usize = 10;

/// Formats the groups as `0.6.0 on n1, n2; 0.7.0 on n3`.
pub fn format_groups(nodes_by_value: &BTreeMap<&str, Vec<&str>>) -> String {
    nodes_by_value
        .iter()
        .map(|(value, names)| format!("{value} on {}", some_of(names)))
        .join("; ")
}

/// Formats the names as `n1, n2`. Names beyond `LISTED_NODES` are only counted.
pub fn some_of(names: &[&str]) -> String {
    base::short_list(names, LISTED_NODES)
}
