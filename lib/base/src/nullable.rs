//! Reads `null` where a list or a map is expected.

use serde::{Deserialize, Deserializer};

/// Deserializes `null` as the default value, because Go can encode an empty list or map as `null`.
pub fn nullable<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}
