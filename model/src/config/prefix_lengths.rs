//! Rejects an address where a range is expected: `ipnetwork` reads it as a /32 or /128.

use serde_json::Value;

use super::validate::invalid;
use crate::Problem;

/// Compares the values as they were written with the same values as they were understood, so that it covers every key with a range.
pub(super) fn require(key: &str, written: &Value, understood: &Value) -> Result<(), Problem> {
    match (written, understood) {
        (Value::Object(written), _) => written.iter().try_for_each(|(name, written)| {
            let key = format!("{key}.{name}");
            require(key.trim_start_matches('.'), written, &understood[name])
        }),
        (Value::Array(written), Value::Array(understood)) => {
            let mut pairs = written.iter().zip(understood);
            pairs.try_for_each(|(written, understood)| require(key, written, understood))
        }
        (Value::String(written), Value::String(understood))
            if understood.contains('/') && !written.contains('/') =>
        {
            let remedy = format!(
                "write the range as \"{written}/LENGTH\", or \"{understood}\" for this address only"
            );
            Err(invalid(
                key,
                format!("{written:?} has no prefix length"),
                remedy,
            ))
        }
        _ => Ok(()),
    }
}
