//! Tells which keys exist and which values they accept, by inspecting a sample configuration. The
//! sample includes every optional table and every secret.
//!
//! A *path* locates a value by a sequence of keys and list indexes, such as `bgp`, `peers`, `1`,
//! `asn`.

use std::sync::LazyLock;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Config, REDACTED};

/// The sample configuration. It is stored as JSON because JSON keeps unset keys, as `null`.
static SAMPLE: LazyLock<Value> = LazyLock::new(|| {
    let required = json!({
        "keys": [""],
        "etcd_password": "",
        "source_exemptions": [{}],
        "conntrack": {},
        "bgp": {"asn": 1, "peers": [{"address": "192.0.2.1", "asn": 1, "password": ""}]},
        "load_balancer": {"pools": [{"name": "", "addresses": []}]},
    });
    let sample = Config::deserialize(required).and_then(serde_json::to_value);
    debug_assert!(sample.is_ok(), "the sample is not valid: {sample:?}");
    sample.unwrap_or_default()
});

/// One step of a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step<'a> {
    Key(&'a str),
    Index(usize),
}

/// The keys of the table at `path`. Empty if the value at `path` is not a table, or if the table
/// accepts arbitrary keys.
pub(super) fn keys_of(path: &[Step]) -> Vec<&'static str> {
    let table = SAMPLE.pointer(&pointer(path)).and_then(Value::as_object);
    let keys = table.into_iter().flat_map(|table| table.keys());
    keys.map(String::as_str).collect()
}

/// Whether the setting at `path` is a secret or contains one. If `path` is not in the sample, its
/// longest known prefix is checked instead.
pub(super) fn has_secret(path: &[Step]) -> bool {
    let mut prefixes = (0..=path.len()).rev().map(|length| &path[..length]);
    let setting = prefixes.find_map(|prefix| SAMPLE.pointer(&pointer(prefix)));
    setting.is_none_or(|setting| setting.to_string().contains(REDACTED))
}

/// Whether `value` has the type of the setting at `path`.
pub(super) fn accepts(path: &[Step], value: impl Serialize) -> bool {
    let mut sample = SAMPLE.clone();
    let (Some(setting), Ok(value)) = (
        sample.pointer_mut(&pointer(path)),
        serde_json::to_value(value),
    ) else {
        return false;
    };
    *setting = value;
    Config::deserialize(sample).is_ok()
}

/// The maximum value of the setting at `path`; `None` unless the setting is an integer.
pub(super) fn maximum(path: &[Step]) -> Option<u64> {
    let maximums = [
        i64::MAX as u64,
        u32::MAX.into(),
        u16::MAX.into(),
        u8::MAX.into(),
    ];
    maximums.into_iter().find(|maximum| accepts(path, maximum))
}

/// Converts `path` to a JSON pointer into the sample. Every list index becomes 0, because a list's
/// first item represents all its items.
fn pointer(path: &[Step]) -> String {
    let part = |step: &Step| match step {
        Step::Key(key) => format!("/{}", key.replace('~', "~0").replace('/', "~1")),
        Step::Index(_) => "/0".to_owned(),
    };
    path.iter().map(part).collect()
}
