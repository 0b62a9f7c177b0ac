//! Error messages for a node that can't join because another node has the same name.

use std::fmt::Display;

use node_api::Problem;

/// The problem to report when this host has a copy of the state of the node at `original`.
pub fn clone_of(name: &str, original: impl Display) -> Problem {
    let cause = format!(
        "this host is a clone of the node at {original}, which has the same name and still runs"
    );
    Problem::new(name, cause).with_remedy(
        "give this host its own \"node_name\" with `heddle config set --force node_name NAME`; if it replaces that node, stop that one instead, then restart",
    )
}

/// The problem to report when the node at `other` has the same name, and nothing else is known
/// about it.
pub fn duplicate(name: &str, other: impl Display) -> Problem {
    Problem::new(name, format!("another node at {other} has the same name")).with_remedy(
        "give this host its own \"node_name\" and restart the daemon; on a clone: `systemctl stop heddle; heddle cleanup`, change the name, `systemctl start heddle`",
    )
}
