//! `#[serde(deserialize_with)]` helpers for documents written by another program or another
//! release. A field that is `null` or has an unexpected type gets its default value, so the
//! rest of the document stays usable. Add `#[serde(default)]` for missing fields.

use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};

/// Deserializes a field, falling back to the default if it is not a valid `T`.
pub fn field<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    Parsed::deserialize(deserializer).map(Parsed::or_default)
}

/// Deserializes a list, replacing each element that is not a valid `T` with the default. Returns an
/// empty list if the field is not a list.
pub fn list<'de, D, T>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    let elements: Vec<Parsed<T>> = field(deserializer)?;
    Ok(elements.into_iter().map(Parsed::or_default).collect())
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Parsed<T> {
    Expected(T),
    Unexpected(IgnoredAny),
}

impl<T: Default> Parsed<T> {
    fn or_default(self) -> T {
        match self {
            Self::Expected(value) => value,
            Self::Unexpected(IgnoredAny) => T::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Default, Deserialize)]
    #[serde(default)]
    struct Document {
        #[serde(deserialize_with = "field")]
        mtu: u32,
        #[serde(deserialize_with = "list")]
        ports: Vec<u16>,
    }

    #[test]
    fn unexpected_value_leaves_the_rest_readable() {
        for (text, mtu, ports) in [
            (r#"{"mtu": 1450, "ports": [53], "new": 1}"#, 1450, &[53][..]),
            (r#"{"mtu": "1450", "ports": [53]}"#, 0, &[53]),
            (
                r#"{"mtu": {"ipv4": [1]}, "ports": [{}, null, 53]}"#,
                0,
                &[0, 0, 53],
            ),
            (r#"{"mtu": 1450, "ports": null}"#, 1450, &[]),
            (r#"{"mtu": null, "ports": "53"}"#, 0, &[]),
            ("{}", 0, &[]),
        ] {
            let document: Document = serde_json::from_str(text).unwrap();
            assert_eq!(document.mtu, mtu, "{text}");
            assert_eq!(document.ports, ports, "{text}");
        }
    }
}
