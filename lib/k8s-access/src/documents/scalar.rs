//! The types of unquoted scalars in kubectl's dialect of YAML 1.1 (`resolve.go` in go-yaml 2).

use serde_json::{Number, Value};

/// Returns null, a boolean or a number, or `None` if `text` is a string. `.inf` and `.nan` are
/// strings, because JSON has no such numbers.
pub fn resolve(text: &str) -> Option<Value> {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => Some(Value::Null),
        "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" | "true" | "True" | "TRUE" => {
            Some(true.into())
        }
        "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" | "false" | "False" | "FALSE" => {
            Some(false.into())
        }
        _ if text.starts_with(|first| matches!(first, '0'..='9' | '+' | '-' | '.')) => {
            let text = text.replace('_', "");
            let number = integer(&text).or_else(|| Number::from_f64(text.parse().ok()?));
            number.map(Value::Number)
        }
        _ => None,
    }
}

/// Parses an integer. A leading zero means octal, so 0443 is 291. Returns `None` for invalid octal
/// such as 08080, and for integers that exceed 64 bits. The caller then parses those as floats.
fn integer(text: &str) -> Option<Number> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (radix, digits) = match unsigned.as_bytes() {
        [b'0', b'x' | b'X', ..] => (16, &unsigned[2..]),
        [b'0', b'o' | b'O', ..] => (8, &unsigned[2..]),
        [b'0', b'b' | b'B', ..] => (2, &unsigned[2..]),
        [b'0', ..] => (8, unsigned),
        _ => (10, unsigned),
    };
    if digits.starts_with('+') {
        return None;
    }
    let magnitude = i128::from(u64::from_str_radix(digits, radix).ok()?);
    let sign = if text.starts_with('-') { -1 } else { 1 };
    Number::from_i128(sign * magnitude)
}
