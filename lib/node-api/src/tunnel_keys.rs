//! Public WireGuard keys as text: base64, as `wg` writes them.

use base64::prelude::{BASE64_STANDARD, Engine};

pub fn encode_key(key: &[u8; 32]) -> String {
    BASE64_STANDARD.encode(key)
}

pub fn decode_key(text: &str) -> Option<[u8; 32]> {
    BASE64_STANDARD.decode(text.trim()).ok()?.try_into().ok()
}
