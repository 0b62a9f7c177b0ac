//! The value of [`WIREGUARD_KEYS`](super::api::WIREGUARD_KEYS): `KEY` for an exposed node, and
//! `KEY,KEY` with the same key twice for a trusting one. While the node prepares to replace its
//! key, the value is `KEY,NEXT` if it is exposed, and `KEY, NEXT` (with a space) if it is trusting.
//!
//! The trust bit shares this annotation because it only matters for a node with a key, and peers
//! must learn both at once. An older daemon reads `KEY,KEY` as one key, and rewrites its own
//! annotation as `KEY`. So a downgrade never leaves a stale trust bit behind, as it would with a
//! separate annotation.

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

/// Returns `None` if the value is invalid. Also accepts `KEY,KEY,second`, which the previous
/// release writes while it uses its second WireGuard device.
pub(super) fn decode_keys(value: &str) -> Option<TunnelKeys> {
    let parts: Vec<&str> = value.split(',').collect();
    let keys = match parts[..] {
        [key] => [decode_key(key)?; 2],
        [first, second] | [first, second, "second"] => [decode_key(first)?, decode_key(second)?],
        _ => return None,
    };
    Some(TunnelKeys {
        keys,
        uses_second: parts.len() == 3,
    })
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
    fn node_with_two_devices_is_exposed() {
        let [a, b] = [[1; 32], [2; 32]].each_ref().map(encode_key);
        for value in [format!("{a},{b}"), format!("{a},{a},second")] {
            assert_eq!(decode_keys(&value).unwrap().key(), [1; 32]);
            assert!(!is_trusting(&value));
        }
    }

    #[test]
    fn invalid_value_has_no_key() {
        for value in ["", "AAAA", ",", "a,b,c,d"] {
            assert_eq!(decode_keys(value), None, "{value}");
        }
    }
}
