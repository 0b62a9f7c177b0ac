//! The protocol version, datagram sizes and the valid range of session numbers.

use std::time::Duration;

pub use feature_types::members::MAX_ELECTORS;

/// Protocol version, covering both encryption and messages. Sent as the first byte of every
/// datagram.
pub const VERSION: u8 = 4;

/// A session number is the process's start time in µs since the epoch. Numbers further ahead of the
/// receiver's clock than this are rejected, so that a higher valid number always exists. The limit
/// is 200 years because a host without a clock boots in 1970.
pub const MAX_CLOCK_SKEW: Duration = Duration::from_secs(200 * 365 * 24 * 3600);

/// Size of the random XChaCha20-Poly1305 nonce.
pub const NONCE_BYTES: usize = 24;

/// Size of the XChaCha20-Poly1305 authentication tag.
pub const TAG_BYTES: usize = 16;

pub const SIGNATURE_BYTES: usize = 64;

/// Bytes that encryption and signature add to a payload, without the sender's name: version, nonce,
/// tag, the longest encodings of session, counter and name length, the sender's key with its
/// length, and the signature.
pub const SEAL_OVERHEAD: usize = 1 + NONCE_BYTES + TAG_BYTES + 9 + 5 + 2 + 33 + SIGNATURE_BYTES;

/// Largest payload that is sent. With a node name of up to 100 bytes the datagram fits into 1,280
/// bytes, the minimum MTU of IPv6 (RFC 8200, section 5).
pub const MAX_PAYLOAD: usize = 1280 - 40 - 8 - SEAL_OVERHEAD - 100;

/// Whether a session number is plausible at the wall clock time `now`.
pub fn is_plausible_session(session: u64, now: Duration) -> bool {
    Duration::from_micros(session) <= now.saturating_add(MAX_CLOCK_SKEW)
}
