//! Finds addresses where a range is expected: `ipnetwork` reads them as a /32 or /128, which the
//! operator may not have meant.

use serde_json::Value;

use super::validate::invalid;
use crate::Problem;

/// The keys for which a single-address range cannot work.
const RANGES_ONLY: [&str; 1] = ["cluster_cidrs"];

/// Adds a warning for each plain address given where a range is expected. Compares the values as
/// `written` with the values as parsed (`understood`), which covers every key that takes a range.
/// `key` is the path to both values, empty at the top level.
///
/// # Errors
/// If the key needs a range of several addresses.
pub(super) fn check(
    key: &str,
    written: &Value,
    understood: &Value,
    warnings: &mut Vec<Problem>,
) -> Result<(), Problem> {
    match (written, understood) {
        (Value::Object(written), _) => {
            for (name, written) in written {
                let path = format!("{key}.{name}");
                check(
                    path.trim_start_matches('.'),
                    written,
                    &understood[name],
                    warnings,
                )?;
            }
            Ok(())
        }
        (Value::Array(written), Value::Array(understood)) => {
            for (written, understood) in written.iter().zip(understood) {
                check(key, written, understood, warnings)?;
            }
            Ok(())
        }
        (Value::String(written), Value::String(understood))
            if understood.contains('/') && !written.contains('/') =>
        {
            let cause = format!("{written:?} has no prefix length");
            let remedy = format!("write the range as \"{written}/LENGTH\"");
            if RANGES_ONLY.contains(&key) {
                return Err(invalid(key, cause, remedy));
            }
            warnings.push(invalid(
                key,
                format!("{cause}, so it means this address only"),
                format!("{remedy}, or \"{understood}\" if that is intended"),
            ));
            Ok(())
        }
        _ => Ok(()),
    }
}
