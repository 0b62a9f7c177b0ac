//! Which objects a subscriber wants.

use std::sync::Arc;

use serde::de::DeserializeOwned;

/// Identifies an object among those of its kind; see [`Identity`].
pub type Key = Arc<str>;

/// The fields of an object that a feature uses. It is deserialized from the JSON of the whole object.
pub trait Resource: DeserializeOwned + Send + 'static {
    /// The kind of the object.
    const KIND: Kind;
}

/// A kind of objects. All models with the same path share one watch, which has the options of the first subscriber.
#[derive(Clone, Copy, Debug)]
pub struct Kind {
    pub(super) path: &'static str,
    pub(super) identity: Identity,
    pub(super) is_optional: bool,
    pub(super) page_size: u32,
}

/// What the [`Key`] of an object consists of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Identity {
    /// `NAMESPACE/NAME`, or `NAME` for a cluster-scoped object.
    Name,
    /// `metadata.uid`, which distinguishes an object from its successor with the same name.
    Uid,
}

impl Kind {
    /// The kind with this path for all namespaces, such as `/api/v1/pods`.
    pub const fn new(path: &'static str) -> Self {
        Self {
            path,
            identity: Identity::Name,
            is_optional: false,
            page_size: 200,
        }
    }

    /// Chooses the keys of this model. Subscribers of one watch may differ in this.
    #[must_use]
    pub const fn identified_by(self, identity: Identity) -> Self {
        Self { identity, ..self }
    }

    /// A kind whose CustomResourceDefinition may be missing. It then has no objects.
    #[must_use]
    pub const fn optional(self) -> Self {
        Self {
            is_optional: true,
            ..self
        }
    }

    /// Sets the number of objects per page of a list. A page is held in memory completely.
    #[must_use]
    pub const fn paged_by(self, page_size: u32) -> Self {
        Self { page_size, ..self }
    }

    /// The name of the resource in RBAC rules.
    pub(super) fn plural(&self) -> &'static str {
        self.path.rsplit('/').next().unwrap_or_default()
    }
}

/// A subset of the objects of a kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The objects that match this field selector.
    Fields(Arc<str>),
    /// All objects.
    All,
}

impl Scope {
    /// The pods that are scheduled to a node.
    pub fn node(name: &str) -> Self {
        Self::Fields(format!("spec.nodeName={name}").into())
    }

    /// A scope that contains both. Field selectors have no disjunction.
    pub(super) fn union(self, other: Self) -> Self {
        if self == other { self } else { Self::All }
    }
}
