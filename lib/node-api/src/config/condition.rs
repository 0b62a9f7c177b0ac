//! Conditions on a configuration. They are data, so that the Helm chart can evaluate them too.

use serde::Serialize;
use serde_json::Value;

#[derive(Clone, Copy, Debug)]
pub enum Condition {
    /// A key such as `vni` or `bgp.asn` passes the test.
    Key(&'static str, ValueTest),
    Any(&'static [Condition]),
    All(&'static [Condition]),
}

/// A test of a key's value. `heddle.match` in the chart's `_conflicts.tpl` implements each one.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "camelCase", tag = "test", content = "with")]
pub enum ValueTest {
    /// It is this word or boolean.
    Is(&'static str),
    /// It is set to something else.
    IsNot(&'static str),
    /// It is set, and not an empty list.
    IsSet,
    IsEmptyList,
    /// In a list of tables, one leaves this inner list empty.
    EntryLacks(&'static str),
    /// In a list of tables, none has this key with this value, which is the key's default.
    NoEntryHas(&'static str, &'static str),
}

impl Condition {
    /// The key by which a serialized configuration meets the condition, if it does.
    pub(super) fn matching_key(&self, config: &Value) -> Option<&'static str> {
        match self {
            Self::Key(key, test) => {
                let value = key.split('.').fold(config, |table, name| &table[name]);
                test.holds(value).then_some(*key)
            }
            Self::Any(conditions) => conditions.iter().find_map(|it| it.matching_key(config)),
            Self::All(conditions) => {
                let keys = conditions.iter().map(|it| it.matching_key(config));
                keys.collect::<Option<Vec<_>>>()?.pop()
            }
        }
    }
}

impl ValueTest {
    pub fn holds(self, value: &Value) -> bool {
        let mut entries = value.as_array().into_iter().flatten();
        match self {
            Self::Is(word) => {
                value == word || value.as_bool().is_some_and(|it| word.parse() == Ok(it))
            }
            Self::IsNot(word) => !value.is_null() && !Self::Is(word).holds(value),
            Self::IsSet => !value.is_null() && !Self::IsEmptyList.holds(value),
            Self::IsEmptyList => value.as_array().is_some_and(Vec::is_empty),
            Self::EntryLacks(key) => entries.any(|entry| !Self::IsSet.holds(&entry[key])),
            Self::NoEntryHas(key, word) => !entries.any(|entry| entry[key] == word),
        }
    }
}
