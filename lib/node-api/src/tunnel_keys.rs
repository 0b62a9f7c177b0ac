//! Public WireGuard keys as text: base64, as `wg` writes them.

use base64::prelude::{BASE64_STANDARD, Engine};
use feature_types::members::TunnelKeys;

/// The last part of the text while peers should use the second device.
const SECOND: &str = "second";

/// A key as `wg` writes it.
pub fn encode_key(key: &[u8; 32]) -> String {
    BASE64_STANDARD.encode(key)
}

/// Reads a key as `wg` writes it; `None` if it is invalid.
pub fn decode_key(text: &str) -> Option<[u8; 32]> {
    BASE64_STANDARD.decode(text.trim()).ok()?.try_into().ok()
}

/// The keys as `KEY`, `KEY,KEY` or `KEY,KEY,second`.
pub fn encode_keys(keys: &TunnelKeys) -> String {
    let [first, second] = keys.keys.each_ref().map(encode_key);
    match (first == second, keys.uses_second) {
        (true, false) => first,
        (false, false) => format!("{first},{second}"),
        (_, true) => format!("{first},{second},{SECOND}"),
    }
}

/// Reads the result of [`encode_keys`]; `None` if it is invalid.
pub fn decode_keys(text: &str) -> Option<TunnelKeys> {
    let parts: Vec<&str> = text.split(',').collect();
    let (first, second, uses_second) = match parts[..] {
        [key] => (key, key, false),
        [first, second] => (first, second, false),
        [first, second, SECOND] => (first, second, true),
        _ => return None,
    };
    Some(TunnelKeys {
        keys: [decode_key(first)?, decode_key(second)?],
        uses_second,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_read_as_they_are_written() {
        for (keys, uses_second, parts) in [
            ([[1; 32], [1; 32]], false, 1),
            ([[1; 32], [2; 32]], false, 2),
            ([[1; 32], [2; 32]], true, 3),
            ([[2; 32], [2; 32]], true, 3),
        ] {
            let keys = TunnelKeys { keys, uses_second };
            let text = encode_keys(&keys);
            assert_eq!(text.split(',').count(), parts);
            assert_eq!(decode_keys(&text), Some(keys));
        }
        for text in ["", "AAAA", ",", "a,b,c,d"] {
            assert_eq!(decode_keys(text), None, "{text}");
        }
    }
}
