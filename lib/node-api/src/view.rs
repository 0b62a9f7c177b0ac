//! The validated set of nodes: what a membership source reports, without invalid and conflicting
//! nodes.
//!
//! # Incremental updates
//! A source reports all nodes after each change. Comparing thousands of nodes with each other for
//! one changed node would dominate the cost of the change, so three stages keep their previous
//! result and update it:
//!
//! ```text
//! Kubernetes Nodes ─▶ NodeSet::evaluate ─▶ View::new ─▶ plan ─▶ diff ─▶ kernel
//!        │                   ▲                 ▲           ▲
//!        └─ few changes ─▶ apply_changes ─▶ apply_changes ─▶ …
//! ```
//!
//! Each `apply_changes` takes the previous result and the changed nodes. It compares only these
//! with the others, and returns exactly what a full evaluation would return (property-tested). If a
//! change is large or involves a conflict, it performs the full evaluation.

mod index;
mod tracker;
mod unique;
mod update;
mod validate;

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;
use itertools::EitherOrBoth::{Both, Left, Right};
use itertools::Itertools;

use self::index::Index;
use self::unique::unique_values;
use crate::node_lists::changed_ranges;
use crate::{Node, overlap};
pub use tracker::ViewTracker;
pub use unique::UniqueValue;
pub use validate::{
    InvalidNode, is_host, printable_name, validate as validate_node, validate_pod_cidr,
};

/// All valid nodes, sorted by name, and the reasons why others are excluded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct View {
    nodes: Vec<Arc<Node>>,
    conflicts: BTreeMap<String, Conflict>,
    /// The unique values of the nodes, for incremental updates. Used only if there are no
    /// conflicts.
    index: Index,
}

/// Why a node is excluded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    /// The node's data is invalid by itself.
    #[error(transparent)]
    Invalid(#[from] InvalidNode),
    #[error("its {value} is that of {owner}: give each node its own")]
    Duplicate {
        value: UniqueValue,
        /// The node that keeps the value.
        owner: String,
    },
    #[error("its subnet {cidr} overlaps {other} of {owner}: give each node its own")]
    Overlap {
        cidr: IpNetwork,
        other: IpNetwork,
        owner: String,
    },
}

impl View {
    /// Validates the nodes, which may be in any order, against the cluster CIDRs. If two nodes have
    /// the same name, address or VTEP MAC, or overlapping CIDRs, the first one by name is kept and
    /// the other one excluded.
    pub fn new(
        nodes: impl IntoIterator<Item = impl Into<Arc<Node>>>,
        cluster_cidrs: &[IpNetwork],
    ) -> Self {
        Self::with_incumbents(nodes, cluster_cidrs, &Self::default())
    }

    /// Like [`View::new`], but in a conflict, nodes that are unchanged since `previous` have
    /// priority: no new or changed node can take an address or a CIDR from them.
    fn with_incumbents(
        nodes: impl IntoIterator<Item = impl Into<Arc<Node>>>,
        cluster_cidrs: &[IpNetwork],
        previous: &Self,
    ) -> Self {
        let mut sorted: Vec<Arc<Node>> = nodes.into_iter().map(Into::into).collect();
        sorted.sort_by(|a, b| {
            (&a.name, &a.endpoints, &a.pod_cidrs).cmp(&(&b.name, &b.endpoints, &b.pod_cidrs))
        });
        sorted.dedup();
        let mut view = Self::default();
        let mut valid = Vec::with_capacity(sorted.len());
        for node in sorted {
            let name = printable_name(&node.name);
            match validate::validate(node, cluster_cidrs) {
                Ok(node) => valid.push(node),
                Err(invalid) => {
                    view.conflicts.insert(name, invalid.into());
                }
            }
        }
        // The first node with a value keeps it, so the unchanged nodes go first.
        let (mut by_priority, changed): (Vec<_>, Vec<_>) = valid
            .into_iter()
            .partition(|node| previous.node(&node.name) == Some(&**node));
        by_priority.extend(changed);
        view.add_unless_in_conflict(&by_priority);
        view.nodes.sort_by(|a, b| a.name.cmp(&b.name));
        view.index = Index::new(&view.nodes);
        view
    }

    /// Adds each node to `nodes`, or to `conflicts` if it shares a unique value with an earlier
    /// node or their CIDRs overlap.
    fn add_unless_in_conflict(&mut self, valid: &[Arc<Node>]) {
        // A node usually has three unique values: its name, its VTEP MAC and one address.
        let mut owners: HashMap<UniqueValue, &str> = HashMap::with_capacity(3 * valid.len());
        let mut cidrs = CidrOwners::default();
        for node in valid {
            let duplicate = unique_values(node).find_map(|value| {
                let owner = (*owners.get(&value)?).to_owned();
                Some(Conflict::Duplicate { value, owner })
            });
            if let Some(conflict) = duplicate.or_else(|| cidrs.conflict(node)) {
                self.conflicts.insert(node.name.clone(), conflict);
                continue;
            }
            owners.extend(unique_values(node).map(|value| (value, &*node.name)));
            cidrs.insert(node);
            self.nodes.push(Arc::clone(node));
        }
    }

    /// The valid nodes, sorted by name.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().map(|node| &**node)
    }

    pub fn node(&self, name: &str) -> Option<&Node> {
        let index = self.nodes.binary_search_by(|node| (*node.name).cmp(name));
        index.ok().map(|index| &*self.nodes[index])
    }

    /// The nodes of this view that are missing or different in `later`, and the nodes of `later`
    /// that are new or different.
    pub fn differences<'a>(&'a self, later: &'a Self) -> (Vec<&'a Node>, Vec<&'a Node>) {
        let mut removed: Vec<&Node> = Vec::new();
        let mut added: Vec<&Node> = Vec::new();
        let (old, new) = changed_ranges(&self.nodes, &later.nodes);
        let pairs = self.nodes[old]
            .iter()
            .merge_join_by(&later.nodes[new], |a, b| a.name.cmp(&b.name));
        for pair in pairs {
            match pair {
                Both(old, new) if Arc::ptr_eq(old, new) || old == new => {}
                Both(old, new) => {
                    removed.push(old);
                    added.push(new);
                }
                Left(old) => removed.push(old),
                Right(new) => added.push(new),
            }
        }
        (removed, added)
    }

    /// Why the named node is excluded, if it is.
    pub fn conflict(&self, name: &str) -> Option<&Conflict> {
        self.conflicts.get(name)
    }

    /// The excluded nodes, by name.
    pub fn conflicts(&self) -> impl Iterator<Item = (&str, &Conflict)> {
        self.conflicts
            .iter()
            .map(|(name, conflict)| (name.as_str(), conflict))
    }
}

/// Node CIDRs with their owners, by first address. No two entries overlap.
#[derive(Default)]
struct CidrOwners<'a>(BTreeMap<IpAddr, (IpNetwork, &'a str)>);

impl<'a> CidrOwners<'a> {
    /// The first conflict of the node's CIDRs. Because the entries do not overlap each other, only
    /// the last one that starts before the end of a CIDR can overlap it.
    fn conflict(&self, node: &Node) -> Option<Conflict> {
        node.pod_cidrs.iter().find_map(|cidr| {
            let (_, (other, owner)) = self.0.range(..=cidr.broadcast()).next_back()?;
            let owner = (*owner).to_owned();
            if cidr == other {
                let value = UniqueValue::PodCidr(*cidr);
                return Some(Conflict::Duplicate { value, owner });
            }
            overlap(*cidr, *other).then_some(Conflict::Overlap {
                cidr: *cidr,
                other: *other,
                owner,
            })
        })
    }

    fn insert(&mut self, node: &'a Node) {
        for cidr in &node.pod_cidrs {
            self.0.insert(cidr.network(), (*cidr, node.name.as_str()));
        }
    }
}
