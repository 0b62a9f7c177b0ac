//! The value of `fast_path`, which is a boolean or the string `"auto"`, and so needs its own
//! serialization.

use std::fmt;

use serde::de::{Error, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

const AUTO: &str = "auto";

/// Whether eBPF programs forward pod connections, bypassing the bridge and netfilter: `"auto"`,
/// `true` or `false`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FastPath {
    /// Where the kernel and the capabilities of the daemon allow it.
    Auto,
    /// Like `Auto`, but the fast path also bypasses XDP programs and ebtables-legacy. If the fast
    /// path is unavailable, the daemon logs a warning.
    On,
    /// Never.
    Off,
}

impl Serialize for FastPath {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Auto => to.serialize_str(AUTO),
            Self::On => to.serialize_bool(true),
            Self::Off => to.serialize_bool(false),
        }
    }
}

impl<'de> Deserialize<'de> for FastPath {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(FastPathVisitor)
    }
}

struct FastPathVisitor;

impl Visitor<'_> for FastPathVisitor {
    type Value = FastPath;

    fn expecting(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str(r#""auto", true or false"#)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<FastPath, E> {
        Ok(if value { FastPath::On } else { FastPath::Off })
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<FastPath, E> {
        match value {
            AUTO => Ok(FastPath::Auto),
            _ => Err(E::invalid_value(Unexpected::Str(value), &self)),
        }
    }
}
