//! A serde adapter for fields whose position depends on the format. In the state file (JSON), such
//! a field is serialized in place as usual. In a datagram (postcard), the field is skipped, and
//! [`crate::wire::Message::encode_with`] appends it after the message instead.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Writes the value when serializing the state file, and nothing when serializing a datagram.
pub(crate) fn serialize<T: Serialize, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
    if to.is_human_readable() {
        value.serialize(to)
    } else {
        to.serialize_unit()
    }
}

/// Reads the value from the state file. For a datagram, consumes nothing and returns the default.
pub(crate) fn deserialize<'de, T, D>(from: D) -> Result<T, D::Error>
where
    T: Deserialize<'de> + Default,
    D: Deserializer<'de>,
{
    if from.is_human_readable() {
        T::deserialize(from)
    } else {
        Ok(T::default())
    }
}
