//! Deserializes JSON as Go's `encoding/json` does: container runtimes and existing configurations
//! depend on its rules.
//!
//! - Keys of structs match case-insensitively (ASCII); an exact match takes precedence. Unknown
//!   keys are ignored.
//! - `null` means that the key is absent, and inside a list it is the zero value.
//! - Keys of maps are data and stay unchanged.
//!
//! An error contains the path and the value, e.g. `invalid value "yes" for key "ipam.ranges[0].x":
//! expected a boolean`.
//!
//! Do not use `#[serde(flatten)]` or internally tagged and untagged enums in the target types:
//! serde buffers their input, and keys then match case-sensitively.

use std::fmt;

use serde::de::value::BorrowedStrDeserializer;
use serde::de::{
    self, Deserialize, DeserializeSeed, Deserializer, Expected, IntoDeserializer, MapAccess,
    SeqAccess, Unexpected, Visitor,
};
use serde::forward_to_deserialize_any;
use serde_json::{Map, Value};

/// How many characters of a value an error message quotes.
const MAX_QUOTED_LENGTH: usize = 64;

pub(crate) fn from_value<'de, T: Deserialize<'de>>(value: &'de Value) -> Result<T, DecodeError> {
    T::deserialize(GoValue(value))
}

/// Deserializes the value at `path`; `None` if it is absent or `null`.
pub(crate) fn from_path<'de, T: Deserialize<'de>>(
    value: &'de Value,
    path: &[&str],
) -> Result<Option<T>, DecodeError> {
    let Some((key, rest)) = path.split_first() else {
        return from_value(value).map(Some);
    };
    let object = value
        .as_object()
        .ok_or_else(|| DecodeError::new("expected an object"))?;
    match find_key(object, key) {
        Some((found, value)) => from_path(value, rest).map_err(|e| e.at(found, value)),
        None => Ok(None),
    }
}

/// The entry of `object` that matches `key`, with its actual key; `None` if it is absent or `null`.
pub(crate) fn find_key<'a>(
    object: &'a Map<String, Value>,
    key: &str,
) -> Option<(&'a str, &'a Value)> {
    if let Some((exact_key, value)) = object.get_key_value(key)
        && !value.is_null()
    {
        return Some((exact_key, value));
    }
    // If several keys differ only in case, the last one wins.
    object
        .iter()
        .rfind(|(other, value)| other.eq_ignore_ascii_case(key) && !value.is_null())
        .map(|(other, value)| (other.as_str(), value))
}

/// A value of the wrong type, or a missing key.
#[derive(Debug)]
pub(crate) struct DecodeError {
    /// Keys and indices (`[n]`), innermost first.
    path: Vec<String>,
    /// The JSON of the value, possibly truncated; `None` if a key is missing.
    value: Option<String>,
    msg: String,
}

impl DecodeError {
    fn new(msg: impl Into<String>) -> Self {
        DecodeError {
            path: Vec::new(),
            value: None,
            msg: msg.into(),
        }
    }

    /// Adds `segment`, the key or index of `value`, to the error's path. The first call is for the
    /// innermost value, which is the one that the message quotes.
    fn at(mut self, segment: impl Into<String>, value: &Value) -> Self {
        if self.path.is_empty() {
            let mut text = value.to_string();
            if let Some((end, _)) = text.char_indices().nth(MAX_QUOTED_LENGTH) {
                text.truncate(end);
                text.push('…');
            }
            self.value = Some(text);
        }
        self.path.push(segment.into());
        self
    }
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut path = String::new();
        for segment in self.path.iter().rev() {
            if !path.is_empty() && !segment.starts_with('[') {
                path.push('.');
            }
            path.push_str(segment);
        }
        match &self.value {
            Some(value) => write!(f, "invalid value {value} for key {path:?}: {}", self.msg),
            None if path.is_empty() => f.write_str(&self.msg),
            None => write!(f, "missing key {path:?}"),
        }
    }
}

impl std::error::Error for DecodeError {}

impl de::Error for DecodeError {
    fn custom<T: fmt::Display>(msg: T) -> Self {
        DecodeError::new(msg.to_string())
    }

    fn invalid_type(_: Unexpected<'_>, expected: &dyn Expected) -> Self {
        // serde describes a number by the name of its Rust type, which means nothing to the author
        // of a configuration.
        let expected = expected.to_string();
        let range = match expected.as_str() {
            "u8" => "a whole number from 0 to 255",
            "u16" => "a whole number from 0 to 65535",
            "u32" => "a whole number from 0 to 4294967295",
            "u64" | "usize" => "a whole number of at least 0",
            "i8" | "i16" | "i32" | "i64" => "a whole number",
            other => other,
        };
        DecodeError::new(format!("expected {range}"))
    }

    fn invalid_value(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::invalid_type(found, expected)
    }

    fn unknown_variant(_: &str, expected: &'static [&'static str]) -> Self {
        DecodeError::new(format!("expected one of {}", expected.join(", ")))
    }

    fn missing_field(field: &'static str) -> Self {
        // Start with a non-empty path, so that `at` records no value and `Display` prints "missing
        // key".
        let mut missing = DecodeError::new("");
        missing.path.push(field.to_owned());
        missing
    }
}

/// Deserializes a JSON value by Go's rules.
#[derive(Clone, Copy)]
struct GoValue<'de>(&'de Value);

/// Deserializes `null` as the zero value of a number, string or boolean.
macro_rules! scalars {
    ($($method:ident => $visit:ident($zero:expr),)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
            match self.0 {
                Value::Null => visitor.$visit($zero),
                _ => self.deserialize_any(visitor),
            }
        }
    )*};
}

impl<'de> Deserializer<'de> for GoValue<'de> {
    type Error = DecodeError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match self.0 {
            Value::Null => visitor.visit_unit(),
            Value::Bool(b) => visitor.visit_bool(*b),
            Value::Number(n) => match (n.as_u64(), n.as_i64()) {
                (Some(n), _) => visitor.visit_u64(n),
                (None, Some(n)) => visitor.visit_i64(n),
                (None, None) => visitor.visit_f64(n.as_f64().unwrap_or(f64::NAN)),
            },
            Value::String(s) => visitor.visit_borrowed_str(s),
            Value::Array(_) => self.deserialize_seq(visitor),
            Value::Object(_) => self.deserialize_map(visitor),
        }
    }

    scalars! {
        deserialize_bool => visit_bool(false),
        deserialize_i8 => visit_i64(0),
        deserialize_i16 => visit_i64(0),
        deserialize_i32 => visit_i64(0),
        deserialize_i64 => visit_i64(0),
        deserialize_u8 => visit_u64(0),
        deserialize_u16 => visit_u64(0),
        deserialize_u32 => visit_u64(0),
        deserialize_u64 => visit_u64(0),
        deserialize_f32 => visit_f64(0.0),
        deserialize_f64 => visit_f64(0.0),
        deserialize_str => visit_borrowed_str(""),
        deserialize_string => visit_borrowed_str(""),
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match self.0 {
            Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match self.0 {
            Value::Null => visitor.visit_seq(Items {
                items: &[],
                next: 0,
            }),
            Value::Array(items) => visitor.visit_seq(Items { items, next: 0 }),
            _ => Err(DecodeError::new("expected a list")),
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        let members = match self.0 {
            Value::Null => Vec::new(),
            Value::Object(object) => object
                .iter()
                .map(|(key, value)| Member {
                    field: key,
                    key,
                    value,
                })
                .collect(),
            _ => return Err(DecodeError::new("expected an object")),
        };
        visitor.visit_map(Members(members.into_iter()))
    }

    /// Looks up each struct field by Go's rules, and passes it to serde in the struct's
    /// own spelling. Unknown keys and `null` values never reach serde.
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        let members = match self.0 {
            Value::Null => Vec::new(),
            Value::Object(object) => fields
                .iter()
                .filter_map(|&field| {
                    let (key, value) = find_key(object, field)?;
                    Some(Member { field, key, value })
                })
                .collect(),
            _ => return Err(DecodeError::new("expected an object")),
        };
        visitor.visit_map(Members(members.into_iter()))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        match self.0 {
            Value::String(s) => visitor.visit_enum(s.as_str().into_deserializer()),
            _ => Err(DecodeError::new("expected a string")),
        }
    }

    forward_to_deserialize_any! {
        i128 u128 char bytes byte_buf unit unit_struct tuple tuple_struct identifier ignored_any
    }
}

/// The elements of a list, for serde.
struct Items<'de> {
    items: &'de [Value],
    next: usize,
}

impl<'de> SeqAccess<'de> for Items<'de> {
    type Error = DecodeError;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, DecodeError> {
        let Some(item) = self.items.get(self.next) else {
            return Ok(None);
        };
        let index = self.next;
        self.next += 1;
        seed.deserialize(GoValue(item))
            .map(Some)
            .map_err(|e| e.at(format!("[{index}]"), item))
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.items.len() - self.next)
    }
}

/// A key of an object, with its value.
struct Member<'de> {
    /// The key as the target type spells it.
    field: &'de str,
    /// The key as the document spells it, for errors.
    key: &'de str,
    value: &'de Value,
}

/// The members of an object, for serde, which asks for each key and then for its value.
struct Members<'de>(std::vec::IntoIter<Member<'de>>);

impl<'de> MapAccess<'de> for Members<'de> {
    type Error = DecodeError;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, DecodeError> {
        // The member stays in the list until serde has read its value.
        let Some(member) = self.0.as_slice().first() else {
            return Ok(None);
        };
        seed.deserialize(BorrowedStrDeserializer::new(member.field))
            .map(Some)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(
        &mut self,
        seed: V,
    ) -> Result<V::Value, DecodeError> {
        let Some(Member { key, value, .. }) = self.0.next() else {
            return Err(DecodeError::new("next_value called after the last key"));
        };
        seed.deserialize(GoValue(value))
            .map_err(|e| e.at(key, value))
    }
}

#[cfg(test)]
mod tests;
