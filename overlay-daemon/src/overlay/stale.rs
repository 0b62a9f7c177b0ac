//! What a pass does with our kernel objects that are not part of the desired state.

/// The treatment of stale objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StaleObjects {
    /// They may belong to nodes that the membership source has not reported yet.
    Keep,
    /// All nodes are known.
    Delete,
}
