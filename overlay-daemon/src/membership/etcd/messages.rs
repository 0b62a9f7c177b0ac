//! The messages of etcd's HTTP gateway: the JSON form of the v3 API, in which 64-bit integers are
//! strings and keys are base64.
//!
//! Source: `api/etcdserverpb/rpc.proto` of etcd. Only the used fields are declared; a missing field
//! has its default value.

use std::fmt;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::de::{Error, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A key or a value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Bytes(pub Vec<u8>);

impl Serialize for Bytes {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&BASE64_STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Bytes {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        let bytes = BASE64_STANDARD.decode(text).map_err(D::Error::custom)?;
        Ok(Self(bytes))
    }
}

impl From<&str> for Bytes {
    fn from(text: &str) -> Self {
        Self(text.as_bytes().to_vec())
    }
}

/// `int64`, a string in JSON.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Int64(pub i64);

impl Serialize for Int64 {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Int64 {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(Int64Visitor)
    }
}

struct Int64Visitor;

impl Visitor<'_> for Int64Visitor {
    type Value = Int64;

    fn expecting(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str("a 64-bit integer")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Int64, E> {
        let number = text.parse().map(Int64);
        number.map_err(|_| E::invalid_value(Unexpected::Str(text), &self))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Int64, E> {
        Ok(Int64(number))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Int64, E> {
        let number = i64::try_from(number).map(Int64);
        number.map_err(|_| E::custom("the integer is too large"))
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Header {
    pub revision: Int64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct KeyValue {
    pub key: Bytes,
    pub value: Bytes,
    pub mod_revision: Int64,
    pub lease: Int64,
}

/// A key at a revision of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeyState {
    pub key: String,
    /// `None` if the key does not exist.
    pub value: Option<Vec<u8>>,
    /// The revision of the last change; for a missing key, the revision at which it was missing.
    pub revision: i64,
    /// The lease with which the key expires, or 0.
    pub lease: i64,
}

impl KeyState {
    /// `None` for a key that is not UTF-8, and thus is not one of Heddle's.
    pub fn new(entry: KeyValue) -> Option<Self> {
        Some(Self {
            key: String::from_utf8(entry.key.0).ok()?,
            value: Some(entry.value.0),
            revision: entry.mod_revision.0,
            lease: entry.lease.0,
        })
    }
}

#[derive(Debug, Serialize)]
pub(super) struct RangeRequest {
    pub key: Bytes,
    pub range_end: Bytes,
    pub limit: Int64,
    pub revision: Int64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct RangeResponse {
    pub header: Header,
    pub kvs: Vec<KeyValue>,
    pub more: bool,
}

#[derive(Debug, Serialize)]
pub(super) struct TxnRequest {
    pub compare: Vec<Compare>,
    pub success: Vec<Operation>,
    pub failure: Vec<Operation>,
}

/// A comparison that holds if the key was last modified at `mod_revision`. Revision 0 matches a
/// missing key.
#[derive(Debug, Serialize)]
pub(super) struct Compare {
    target: &'static str,
    result: &'static str,
    key: Bytes,
    mod_revision: Int64,
}

impl Compare {
    pub fn new(key: &str, mod_revision: i64) -> Self {
        Self {
            target: "MOD",
            result: "EQUAL",
            key: key.into(),
            mod_revision: Int64(mod_revision),
        }
    }
}

#[derive(Debug, Serialize)]
pub(super) enum Operation {
    #[serde(rename = "request_put")]
    Put {
        key: Bytes,
        value: Bytes,
        lease: Int64,
    },
    #[serde(rename = "request_delete_range")]
    Delete { key: Bytes },
    #[serde(rename = "request_range")]
    Range { key: Bytes },
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct TxnResponse {
    pub header: Header,
    pub succeeded: bool,
    pub responses: Vec<OperationResponse>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct OperationResponse {
    pub response_range: RangeResponse,
}

/// The response to a lease grant or keep-alive request.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct LeaseResponse {
    #[serde(rename = "ID")]
    pub id: Int64,
    /// Remaining time in seconds; 0 if the lease has expired.
    #[serde(rename = "TTL")]
    pub ttl: Int64,
}

#[derive(Debug, Deserialize)]
pub(super) struct AuthenticateResponse {
    pub token: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct WatchResponse {
    pub header: Header,
    pub created: bool,
    pub canceled: bool,
    pub cancel_reason: String,
    /// The oldest available revision, if the requested one has been compacted.
    pub compact_revision: Int64,
    pub events: Vec<Event>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Event {
    #[serde(rename = "type")]
    pub kind: EventKind,
    pub kv: KeyValue,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(super) enum EventKind {
    #[default]
    Put,
    Delete,
}

/// One line of a streaming response.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Element<T> {
    Result(T),
    Error(GrpcStatus),
}

/// A gRPC status. Its field names vary with the etcd version and the request type.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct GrpcStatus {
    #[serde(alias = "grpc_code")]
    pub code: i64,
    pub message: String,
}
