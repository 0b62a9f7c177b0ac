//! Conditions on a configuration. They are expressed as data rather than code, so that the Helm
//! chart can evaluate them too.

use serde::Serialize;
use serde_json::Value;

#[derive(Clone, Copy, Debug)]
pub enum Condition {
    /// Holds if the value of a key, such as `vni` or `bgp.asn`, passes the test.
    Key(&'static str, ValueTest),
    Any(&'static [Condition]),
    All(&'static [Condition]),
}

/// A test of a key's value. `heddle.match` in the chart's `_conflicts.tpl` implements each one.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "camelCase", tag = "test", content = "with")]
pub enum ValueTest {
    /// The value equals this string or boolean.
    Is(&'static str),
    /// The key is set, and its value differs from this string or boolean.
    IsNot(&'static str),
    /// The key is set, and its value is not an empty list.
    IsSet,
    IsEmptyList,
    /// The value is a list of tables, and in at least one table this key is unset or an empty list.
    EntryLacks(&'static str),
    /// The value is a list of tables, and no table has the given key (first field) with the given
    /// value (second field). The given value must be that key's default.
    NoEntryHas(&'static str, &'static str),
}

impl Condition {
    /// Evaluates the condition on a serialized configuration. Returns the key that satisfies the
    /// condition, or `None` if the condition does not hold.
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
