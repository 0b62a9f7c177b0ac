//! Computes the size and the hash of a value as encoded by postcard, the format of our messages.

use serde::Serialize;
use sha2::{Digest, Sha256};

use crate::limits::MAX_PAYLOAD;

/// The number of bytes that `value` takes in a message. An encoding failure is a bug: debug builds
/// panic, and release builds return the size of a full payload.
pub(crate) fn encoded_size(value: &(impl Serialize + ?Sized)) -> usize {
    let encoded = postcard::to_allocvec(value);
    debug_assert!(encoded.is_ok(), "{encoded:?}");
    encoded.map_or(MAX_PAYLOAD, |bytes| bytes.len())
}

/// The SHA-256 hash of `prefix` followed by the encoding of `value`. An encoding failure is a bug:
/// debug builds panic, and release builds hash only the prefix.
pub(crate) fn encoded_hash(prefix: &[u8], value: &impl Serialize) -> [u8; 32] {
    let mut hasher = Sha256::new_with_prefix(prefix);
    let encoded = postcard::to_allocvec(value);
    debug_assert!(encoded.is_ok(), "{encoded:?}");
    if let Ok(bytes) = encoded {
        hasher.update(bytes);
    }
    hasher.finalize().into()
}
