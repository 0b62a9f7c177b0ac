//! Checks a document against a description of its fields, and reports the first mistake with its
//! path.

use itertools::Itertools;
use serde_json::{Map, Value};

/// An object's field names and their shapes.
type Fields = &'static [(&'static str, Shape)];

/// What a JSON value must look like.
#[derive(Clone, Copy, Debug)]
pub enum Shape {
    Any,
    /// An object that may only have these fields.
    Object(Fields),
    /// An object with exactly one of the fields.
    OneOf(Fields),
    /// A field that must have a value.
    Required(&'static Shape),
    /// A list: item shape, minimum length and maximum length.
    List(&'static Shape, usize, usize),
    /// An object with arbitrary keys: key shape and value shape.
    Map(&'static Shape, &'static Shape),
    /// A value that must pass a test, and the remedy to show if it fails.
    Tested(fn(&Value) -> bool, &'static str),
    /// A value that has both shapes. The first is checked first.
    Both(&'static Shape, &'static Shape),
}

#[derive(Debug, thiserror::Error)]
pub enum Mistake {
    #[error("{path} is {value}: {remedy}")]
    Value {
        path: String,
        /// The beginning of the field's value, as JSON.
        value: String,
        remedy: String,
    },
    #[error("{path} is an unknown field: use {known}")]
    Unknown {
        path: String,
        /// The names of the fields that the object may have.
        known: String,
    },
    #[error("{0} is missing: add it")]
    Missing(String),
    /// The object passed the checks but could not be deserialised.
    #[error(transparent)]
    Conversion(#[from] serde_json::Error),
}

impl Mistake {
    pub(super) fn value(path: &str, value: &Value, remedy: &str) -> Self {
        Self::Value {
            path: path.to_owned(),
            value: abridged(value),
            remedy: remedy.to_owned(),
        }
    }
}

impl Shape {
    /// Returns the first mistake in `value`. `path` names the value in messages, such as
    /// `spec.ingress[0]`; it is empty for a whole object.
    pub fn check(self, value: &Value, path: &str) -> Result<(), Mistake> {
        let wrong = |remedy: &str| Err(Mistake::value(path, value, remedy));
        match (self, value) {
            (Self::Any, _) => Ok(()),
            (Self::Required(shape), _) => shape.check(value, path),
            (Self::Both(first, second), _) => {
                first.check(value, path)?;
                second.check(value, path)
            }
            (Self::Tested(test, _), _) if test(value) => Ok(()),
            (Self::Tested(_, remedy), _) => wrong(remedy),
            (Self::Object(known), Value::Object(fields)) => check_fields(known, fields, path),
            (Self::OneOf(known), Value::Object(fields)) => {
                check_fields(known, fields, path)?;
                match fields.values().filter(|value| !value.is_null()).count() {
                    1 => Ok(()),
                    _ => wrong(&format!("give a value to exactly one of {}", names(known))),
                }
            }
            (Self::Map(keys, values), Value::Object(fields)) => {
                for (key, value) in fields {
                    keys.check(&key.as_str().into(), &format!("a key of {path}"))?;
                    values.check(value, &format!("{path}.{key}"))?;
                }
                Ok(())
            }
            (Self::Object(_) | Self::OneOf(_) | Self::Map(..), _) => wrong("use an object"),
            (Self::List(_, min, _), Value::Array(items)) if items.len() < min => {
                wrong("add an item")
            }
            (Self::List(_, _, max), Value::Array(items)) if items.len() > max => {
                wrong(&format!("use at most {max} items"))
            }
            (Self::List(shape, ..), Value::Array(items)) => {
                for (position, item) in items.iter().enumerate() {
                    shape.check(item, &format!("{path}[{position}]"))?;
                }
                Ok(())
            }
            (Self::List(..), _) => wrong("use a list"),
        }
    }
}

/// Checks that an object has only `known` fields, that each has its shape, and that no required one
/// is missing.
fn check_fields(known: Fields, fields: &Map<String, Value>, path: &str) -> Result<(), Mistake> {
    let path_of = |key: &str| format!("{path}.{key}").trim_start_matches('.').to_owned();
    let is_known = |key: &str| known.iter().any(|(name, _)| *name == key);
    if let Some(key) = fields.keys().find(|key| !is_known(key)) {
        return Err(Mistake::Unknown {
            // If a line is indented with no-break spaces, YAML makes them part of its key.
            path: path_of(&key.escape_debug().to_string()),
            known: names(known),
        });
    }
    for (name, shape) in known {
        match fields.get(*name).filter(|value| !value.is_null()) {
            Some(value) => shape.check(value, &path_of(name))?,
            None if matches!(shape, Shape::Required(_)) => {
                return Err(Mistake::Missing(path_of(name)));
            }
            None => {}
        }
    }
    Ok(())
}

fn names(fields: Fields) -> String {
    fields.iter().map(|(name, _)| name).join(", ")
}

/// Formats a value as JSON, truncated to fit in a message.
fn abridged(value: &Value) -> String {
    const MAX_LENGTH: usize = 100;
    let mut text = value.to_string();
    if let Some((end, _)) = text.char_indices().nth(MAX_LENGTH) {
        text.replace_range(end.., "...");
    }
    text
}
