//! Public WireGuard keys as text: base64, as `wg` writes them.

use base64::prelude::{BASE64_STANDARD, Engine};
use feature_types::members::TunnelKeys;

/// The suffix in `KEY,KEY,second`, which tells peers to use the node's second WireGuard device.
const SECOND: &str = "second";

pub fn encode_key(key: &[u8; 32]) -> String {
    BASE64_STANDARD.encode(key)
}

pub fn decode_key(text: &str) -> Option<[u8; 32]> {
    BASE64_STANDARD.decode(text.trim()).ok()?.try_into().ok()
}

/// The keys as `KEY`, `KEY,KEY` or `KEY,KEY,second`.
pub fn encode_keys(keys: &TunnelKeys) -> String {
    let [first, second] = keys.keys.each_ref().map(encode_key);
    if keys.uses_second {
        format!("{first},{second},{SECOND}")
    } else if first == second {
        first
    } else {
        format!("{first},{second}")
    }
}

/// Reads the result of [`encode_keys`]; `None` if it is invalid.
pub fn decode_keys(text: &str) -> Option<TunnelKeys> {
    let parts: Vec<&str> = text.split(',').collect();
    let keys = match parts[..] {
        [key] => [decode_key(key)?; 2],
        [first, second] | [first, second, SECOND] => [decode_key(first)?, decode_key(second)?],
        _ => return None,
    };
    Some(TunnelKeys {
        keys,
        uses_second: matches!(parts[..], [_, _, SECOND]),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tunnel_keys_round_trip() {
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
