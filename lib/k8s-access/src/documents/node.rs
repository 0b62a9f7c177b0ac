//! A YAML document as a tree, and its conversion to Rust types.
//!
//! The target type decides how a scalar is read, so `name: 2027` is valid for a string field. A
//! field that is `null` counts as absent, as in Go.

use std::fmt::Display;
use std::rc::Rc;

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{self, DeserializeOwned, Deserializer, IntoDeserializer, Visitor};
use serde_json::Value;

use super::scalar;

/// A YAML node. Clones share the content, so an alias takes no memory until it is converted.
#[derive(Clone)]
pub struct Node {
    pub content: Content,
    pub line: usize,
}

#[derive(Clone)]
pub enum Content {
    /// An unquoted scalar, whose type depends on its text.
    Plain(Rc<str>),
    String(Rc<str>),
    List(Rc<[Node]>),
    Mapping(Rc<[(Rc<str>, Node)]>),
}

/// The error for a value whose type does not match its field.
#[derive(Debug, thiserror::Error)]
#[error("{}{problem}", place.as_deref().unwrap_or_default())]
pub struct Mismatch {
    /// The line and the key, formatted as a prefix for the message.
    place: Option<String>,
    problem: String,
}

impl de::Error for Mismatch {
    fn custom<T: Display>(problem: T) -> Self {
        Self {
            place: None,
            problem: problem.to_string(),
        }
    }

    fn unknown_variant(_: &str, expected: &'static [&'static str]) -> Self {
        Self::custom(format!("must be one of {}", expected.join(", ")))
    }

    fn missing_field(field: &'static str) -> Self {
        Self::custom(format!("has an entry without {field:?}"))
    }
}

impl Node {
    pub fn deserialize<T: DeserializeOwned>(&self) -> Result<T, Mismatch> {
        T::deserialize(Field {
            key: None,
            node: self,
        })
    }

    /// The nesting depth of the lists and mappings in this node; 0 for a scalar.
    pub fn depth(&self) -> usize {
        let below = match &self.content {
            Content::Plain(_) | Content::String(_) => return 0,
            Content::List(items) => items.iter().map(Self::depth).max(),
            Content::Mapping(entries) => entries.iter().map(|(_, node)| node.depth()).max(),
        };
        1 + below.unwrap_or(0)
    }

    fn is_null(&self) -> bool {
        matches!(&self.content, Content::Plain(text) if scalar::resolve(text) == Some(Value::Null))
    }
}

/// A node with its key, which is used in error messages. A list item uses the key of its list.
#[derive(Clone, Copy)]
struct Field<'a> {
    key: Option<&'a str>,
    node: &'a Node,
}

impl<'a> Field<'a> {
    fn entry((key, node): &'a (Rc<str>, Node)) -> (&'a str, Self) {
        let key = &**key;
        let field = Self {
            key: Some(key),
            node,
        };
        (key, field)
    }

    fn text(self) -> Option<&'a str> {
        match &self.node.content {
            Content::Plain(text) | Content::String(text) if !self.node.is_null() => Some(text),
            _ => None,
        }
    }

    fn must_be(self, expected: &str) -> Mismatch {
        self.locate(de::Error::custom(format!("must be {expected}")))
    }

    /// Adds this field's line and key to an error, unless a nested field has already added its own.
    fn locate(self, mut error: Mismatch) -> Mismatch {
        let line = self.node.line;
        error.place.get_or_insert_with(|| match self.key {
            Some(key) => format!("line {line}: {key:?} "),
            None => format!("line {line}: the document "),
        });
        error
    }
}

impl<'de> Deserializer<'de> for Field<'de> {
    type Error = Mismatch;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match &self.node.content {
            Content::Plain(text) => match scalar::resolve(text) {
                Some(value) => value
                    .deserialize_any(visitor)
                    .map_err(|_| self.must_be("of another type")),
                None => visitor.visit_str(text),
            },
            Content::String(text) => visitor.visit_str(text),
            Content::List(_) => self.deserialize_seq(visitor),
            Content::Mapping(entries) => {
                visitor.visit_map(MapDeserializer::new(entries.iter().map(Self::entry)))
            }
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        visitor.visit_unit()
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        if self.node.is_null() {
            visitor.visit_none()
        } else {
            visitor.visit_some(self)
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.text().and_then(scalar::resolve) {
            Some(Value::Bool(value)) => visitor.visit_bool(value),
            _ => Err(self.must_be("true or false")),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        visitor.visit_str(self.text().ok_or_else(|| self.must_be("a string"))?)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        let variant = self.text().unwrap_or_default().into_deserializer();
        visitor
            .visit_enum(variant)
            .map_err(|error| self.locate(error))
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        let Content::List(items) = &self.node.content else {
            return Err(self.must_be("a list"));
        };
        let items = items.iter().map(|node| Self { node, ..self });
        visitor.visit_seq(SeqDeserializer::new(items))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        let Content::Mapping(entries) = &self.node.content else {
            return Err(self.must_be("a mapping"));
        };
        let present = entries.iter().filter(|(_, node)| !node.is_null());
        visitor
            .visit_map(MapDeserializer::new(present.map(Self::entry)))
            .map_err(|error| self.locate(error))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        self.deserialize_map(visitor)
    }

    serde::forward_to_deserialize_any! {
        i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str bytes byte_buf unit unit_struct
        newtype_struct tuple tuple_struct identifier
    }
}

impl<'de> IntoDeserializer<'de, Mismatch> for Field<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}
