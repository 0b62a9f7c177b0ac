//! Which objects a subscriber wants.

use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use services::api::{ApiService, ApiServiceCidr, ApiSlice};

/// Identifies an object among those of its kind; see [`Identity`].
pub type Key = Arc<str>;

/// The fields of an object that a feature uses. It is deserialized from the JSON of the whole object.
pub trait Resource: DeserializeOwned + Send + 'static {
    /// The kind of the object.
    const KIND: Kind;
}

impl Resource for ApiService {
    const KIND: Kind = Kind::new("/api/v1/services").paged_by(1000);
}

impl Resource for ApiSlice {
    const KIND: Kind = Kind::new("/apis/discovery.k8s.io/v1/endpointslices").paged_by(500);
}

impl Resource for ApiServiceCidr {
    const KIND: Kind = Kind::new("/apis/networking.k8s.io/v1/servicecidrs").optional();
}

/// A kind of objects.
#[derive(Clone, Copy, Debug)]
pub struct Kind {
    pub(super) path: &'static str,
    pub(super) identity: Identity,
    pub(super) presence: Presence,
    pub(super) page_size: u32,
}

/// Which servers have a kind. On the others, it has no objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    Always,
    /// Those of some versions of Kubernetes.
    ByVersion,
    /// Those with the CustomResourceDefinition of this name.
    ByDefinition(&'static str),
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
            presence: Presence::Always,
            page_size: 200,
        }
    }

    /// Chooses the keys of this model.
    #[must_use]
    pub const fn identified_by(self, identity: Identity) -> Self {
        Self { identity, ..self }
    }

    /// A kind that older versions of Kubernetes lack.
    #[must_use]
    pub const fn optional(self) -> Self {
        Self {
            presence: Presence::ByVersion,
            ..self
        }
    }

    /// A kind that exists while the CustomResourceDefinition `name` does.
    #[must_use]
    pub const fn defined_by(self, name: &'static str) -> Self {
        Self {
            presence: Presence::ByDefinition(name),
            ..self
        }
    }

    /// The path of the objects of all namespaces.
    pub const fn path(&self) -> &'static str {
        self.path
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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
}
