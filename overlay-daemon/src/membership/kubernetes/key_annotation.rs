//! Encodes and decodes the [`WIREGUARD_KEYS`](super::api::WIREGUARD_KEYS) annotation. Its format
//! also tells whether the node is *trusting* (may use unencrypted paths) or *exposed* (encrypts to
//! all peers):
//!
//! | node | normally | while it prepares to replace its key |
//! |---|---|---|
//! | exposed | `KEY` | `KEY,NEXT` |
//! | trusting | `KEY,KEY` (the same key twice) | `KEY, NEXT` (with a space) |
//!
//! The trust flag has no annotation of its own, because it only matters for a node with a key, and
//! peers must learn both at once.

use node_api::TunnelKeys;
use node_api::tunnel_keys::{decode_key, encode_key};

pub(super) fn encode(keys: &TunnelKeys, is_trusting: bool) -> String {
    let [key, next] = keys.keys.each_ref().map(encode_key);
    match (is_trusting, key == next) {
        (false, true) => key,
        (true, false) => format!("{key}, {next}"),
        _ => format!("{key},{next}"),
    }
}

/// Returns `None` if the value is invalid.
pub(super) fn decode_keys(value: &str) -> Option<TunnelKeys> {
    let (key, next) = value.split_once(',').unwrap_or((value, value));
    Some(TunnelKeys::with_next(decode_key(key)?, decode_key(next)?))
}

pub(super) fn is_trusting(value: &str) -> bool {
    value
        .split_once(',')
        .is_some_and(|(first, second)| first == second || second.starts_with(' '))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_and_trust_round_trip() {
        for trust in [false, true] {
            for next in [[1; 32], [2; 32]] {
                let keys = TunnelKeys::with_next([1; 32], next);
                let value = encode(&keys, trust);
                assert_eq!(decode_keys(&value), Some(keys));
                assert_eq!(is_trusting(&value), trust);
            }
        }
    }

    #[test]
    fn invalid_value_has_no_key() {
        for value in ["", "AAAA", ",", "a,b,c,d"] {
            assert_eq!(decode_keys(value), None, "{value}");
        }
    }
}
