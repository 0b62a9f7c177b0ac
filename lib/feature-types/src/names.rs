//! Container name syntax, and the framing of the datagrams that carry the names.

/// The first bytes of each datagram.
pub const MAGIC: &[u8; 4] = b"hdln";
/// The maximum datagram length in bytes, chosen to fit the minimum IPv6 MTU.
pub const MAX_DATAGRAM: usize = 1232;
/// The maximum length of a name in bytes (RFC 1035, section 2.3.4).
const MAX_NAME: usize = 253;
const MAX_LABEL: usize = 63;

/// Whether a name consists of labels of lower-case letters, digits, hyphens and underscores, and
/// fits into a DNS message.
pub fn is_valid_name(name: &str) -> bool {
    let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
    let is_label =
        |label: &str| (1..=MAX_LABEL).contains(&label.len()) && label.bytes().all(is_allowed);
    name.len() <= MAX_NAME && name.split('.').all(is_label)
}
