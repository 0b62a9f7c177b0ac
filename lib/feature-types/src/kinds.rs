//! Describes the Kubernetes object kinds that features decode into their own types.

use serde::de::DeserializeOwned;

/// The fields of an object that a feature uses. It is deserialized from the JSON of the whole
/// object.
pub trait Resource: DeserializeOwned + Send + 'static {
    const KIND: Kind;
}

#[derive(Clone, Copy, Debug)]
pub struct Kind {
    /// The API path that lists the objects across all namespaces.
    pub path: &'static str,
    pub identity: Identity,
    pub presence: Presence,
    pub page_size: u32,
}

/// Which API servers serve a kind. On other servers, the kind is treated as having no objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    Always,
    /// Only some Kubernetes versions have the kind.
    ByVersion,
    /// The kind exists only if the named CustomResourceDefinition is installed.
    ByDefinition(&'static str),
}

/// How objects of a kind are keyed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Identity {
    /// `NAMESPACE/NAME`, or `NAME` for a cluster-scoped object.
    Name,
    /// `metadata.uid`, which distinguishes an object from its successor with the same name.
    Uid,
}

impl Kind {
    /// Creates a kind from its all-namespaces API path, such as `/api/v1/pods`.
    pub const fn new(path: &'static str) -> Self {
        Self {
            path,
            identity: Identity::Name,
            presence: Presence::Always,
            page_size: 200,
        }
    }

    #[must_use]
    pub const fn identified_by(self, identity: Identity) -> Self {
        Self { identity, ..self }
    }

    /// Marks a kind that older versions of Kubernetes lack.
    #[must_use]
    pub const fn optional(self) -> Self {
        Self {
            presence: Presence::ByVersion,
            ..self
        }
    }

    /// Marks a kind that exists only while the CustomResourceDefinition `name` does.
    #[must_use]
    pub const fn defined_by(self, name: &'static str) -> Self {
        Self {
            presence: Presence::ByDefinition(name),
            ..self
        }
    }

    /// Sets the page size for list requests. A whole page is held in memory at once.
    #[must_use]
    pub const fn paged_by(self, page_size: u32) -> Self {
        Self { page_size, ..self }
    }

    /// The name of the resource in RBAC rules: the last segment of the path, such as `pods`.
    pub fn plural(&self) -> &'static str {
        self.path.rsplit('/').next().unwrap_or_default()
    }
}
