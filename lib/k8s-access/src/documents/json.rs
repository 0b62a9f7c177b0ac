//! Parses a sequence of JSON values. serde_json does not limit their size, so a first pass checks
//! them against our limits without storing them.

use std::fmt;

use serde::de::{self, DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Deserializer, Value};

use super::limits::{Limit, Size};

/// Checks the text against the limits. A syntax error ends the check but is not returned, because
/// [`parse`] reports it.
pub fn check_limits(text: &str) -> Result<(), Limit> {
    let mut meter = Meter::default();
    let mut values = Deserializer::from_str(text);
    while meter.deserialize(&mut values).is_ok() {}
    meter.exceeded.map_or(Ok(()), Err)
}

/// Parses all values. A first pass only checks the syntax, so that no tree is built for text that
/// turns out to be YAML.
pub fn parse(text: &str) -> serde_json::Result<Vec<Value>> {
    for skipped in Deserializer::from_str(text).into_iter::<IgnoredAny>() {
        skipped?;
    }
    Deserializer::from_str(text).into_iter().collect()
}

#[derive(Default)]
struct Meter {
    size: Size,
    depth: usize,
    /// The limit that was exceeded. It is kept here because serde's errors can only carry a
    /// message.
    exceeded: Option<Limit>,
}

impl Meter {
    fn add<E: de::Error>(&mut self, part: Size) -> Result<(), E> {
        self.size.add(part, self.depth).map_err(|limit| {
            self.exceeded = Some(limit);
            E::custom(limit)
        })
    }
}

impl<'de> DeserializeSeed<'de> for &mut Meter {
    type Value = ();

    fn deserialize<D: de::Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Meter {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_unit<E: de::Error>(self) -> Result<(), E> {
        self.add(Size::scalar(0))
    }

    fn visit_bool<E: de::Error>(self, _: bool) -> Result<(), E> {
        self.visit_unit()
    }

    fn visit_i64<E: de::Error>(self, _: i64) -> Result<(), E> {
        self.visit_unit()
    }

    fn visit_u64<E: de::Error>(self, _: u64) -> Result<(), E> {
        self.visit_unit()
    }

    fn visit_f64<E: de::Error>(self, _: f64) -> Result<(), E> {
        self.visit_unit()
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<(), E> {
        self.add(Size::scalar(text.len()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        self.depth += 1;
        self.add(Size::COLLECTION)?;
        while items.next_element_seed(&mut *self)?.is_some() {}
        self.depth -= 1;
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        self.depth += 1;
        self.add(Size::COLLECTION)?;
        while entries.next_key_seed(&mut *self)?.is_some() {
            entries.next_value_seed(&mut *self)?;
        }
        self.depth -= 1;
        Ok(())
    }
}
