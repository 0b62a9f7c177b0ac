//! The JSON of lists, watch events and errors. Objects stay undecoded, because each subscriber has
//! its own model.

use std::fmt;

use hyper::body::Bytes;
use serde::de::{self, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::{Identity, Key};

#[derive(Debug)]
pub(super) struct RawObject {
    pub key: Key,
    /// The resource version; 0 if it is not numeric.
    pub version: u64,
    pub json: Bytes,
}

/// A page of a list.
#[derive(Debug)]
pub(super) struct Page {
    /// The version of the snapshot that is listed.
    pub version: String,
    /// The token for the next page, unless this is the last one.
    pub next: Option<String>,
    /// The number of objects on the following pages. Servers do not count them for a field
    /// selector.
    pub remaining: Option<usize>,
    /// The JSON of each object.
    pub items: Vec<Bytes>,
}

impl Page {
    pub fn decode(body: &Bytes) -> serde_json::Result<Self> {
        #[derive(Deserialize)]
        struct List<'a> {
            metadata: ListMeta,
            #[serde(borrow)]
            items: Option<Vec<&'a RawValue>>,
        }
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct ListMeta {
            resource_version: String,
            r#continue: Option<String>,
            remaining_item_count: Option<usize>,
        }
        let List { metadata, items } = serde_json::from_slice(body)?;
        Ok(Self {
            version: metadata.resource_version,
            remaining: metadata.remaining_item_count,
            next: metadata.r#continue.filter(|token| !token.is_empty()),
            items: items
                .into_iter()
                .flatten()
                .map(|item| body.slice_ref(item.get().as_bytes()))
                .collect(),
        })
    }
}

/// A line of a watch.
#[derive(Debug)]
pub(super) struct WatchEvent {
    pub kind: WatchEventType,
    /// The JSON of the object, or of a [`Status`].
    pub object: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) enum WatchEventType {
    Added,
    Modified,
    Deleted,
    Bookmark,
    Error,
}

impl WatchEventType {
    /// The change in the number of objects.
    pub fn growth(self) -> i32 {
        match self {
            Self::Added => 1,
            Self::Deleted => -1,
            Self::Modified | Self::Bookmark | Self::Error => 0,
        }
    }
}

impl WatchEvent {
    pub fn decode(line: &Bytes) -> serde_json::Result<Self> {
        #[derive(Deserialize)]
        struct Line<'a> {
            r#type: WatchEventType,
            #[serde(borrow)]
            object: &'a RawValue,
        }
        let Line { r#type, object } = serde_json::from_slice(line)?;
        Ok(Self {
            kind: r#type,
            object: line.slice_ref(object.get().as_bytes()),
        })
    }
}

/// The body of an error response, or the object of an `ERROR` event.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Status {
    pub code: u16,
    pub message: String,
    pub details: Option<StatusDetails>,
    pub metadata: StatusMetadata,
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct StatusMetadata {
    /// If a `continue` token has expired, a new token that continues the list with the current
    /// objects.
    pub r#continue: Option<Box<str>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct StatusDetails {
    pub retry_after_seconds: u64,
}

/// The fields of `ObjectMeta` that identify an object and its version.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Metadata {
    name: String,
    namespace: String,
    uid: String,
    pub resource_version: String,
}

impl Metadata {
    /// Reads an object only up to the end of its metadata, which precedes the much larger
    /// specification and status.
    pub fn of(object: &[u8]) -> Option<Self> {
        let mut metadata = None;
        // Ignore the error that the deserializer reports for the unread remainder. If it fails
        // before the end of the metadata, `metadata` stays `None`.
        let _ = serde_json::Deserializer::from_slice(object)
            .deserialize_map(MetadataVisitor(&mut metadata));
        metadata
    }

    /// The resource version as a number; 0 if it is not numeric, which the API allows.
    pub fn version(&self) -> u64 {
        self.resource_version.parse().unwrap_or_default()
    }

    /// Combines the `json` of the object with its key and version; `None` if the object has no
    /// name.
    pub fn identify(&self, identity: Identity, json: Bytes) -> Option<RawObject> {
        Some(RawObject {
            key: self.key(identity)?,
            version: self.version(),
            json,
        })
    }

    /// The key of the object; `None` if it has no name. The name also stands in for a missing UID.
    pub fn key(&self, identity: Identity) -> Option<Key> {
        if identity == Identity::Uid && !self.uid.is_empty() {
            Some(self.uid.as_str().into())
        } else if self.name.is_empty() {
            None
        } else {
            Some(self.to_string().into())
        }
    }
}

impl fmt::Display for Metadata {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.namespace.is_empty() {
            write!(formatter, "{}/", self.namespace)?;
        }
        formatter.write_str(&self.name)
    }
}

/// Stores the field `metadata` of an object, and stops there.
struct MetadataVisitor<'a>(&'a mut Option<Metadata>);

impl<'de> Visitor<'de> for MetadataVisitor<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        while let Some(name) = fields.next_key::<String>()? {
            if name == "metadata" {
                *self.0 = Some(fields.next_value()?);
                return Ok(());
            }
            fields.next_value::<IgnoredAny>()?;
        }
        Err(de::Error::missing_field("metadata"))
    }
}

/// The objects that a subscriber would get from a list page or a watch event. Empty for any other
/// input.
#[cfg(feature = "testing")]
pub fn objects_in(bytes: &[u8]) -> Vec<Bytes> {
    let bytes = Bytes::copy_from_slice(bytes);
    let mut objects = Page::decode(&bytes)
        .map(|page| page.items)
        .or_else(|_| WatchEvent::decode(&bytes).map(|event| vec![event.object]))
        .unwrap_or_default();
    objects.retain(|object| Metadata::of(object).is_some());
    objects
}
