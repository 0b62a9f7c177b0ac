//! The configuration of a new node.

use std::io;

use base64::prelude::{BASE64_STANDARD, Engine};
use rand::TryRng;
use rand::rngs::SysRng;

use super::validate::EXAMPLE_SECRET;

pub(super) const EXAMPLE: &str = include_str!("../../../../conf/heddle.toml");

/// The text of `conf/heddle.toml` with a freshly generated gossip key.
///
/// # Errors
/// If the kernel provides no random numbers.
pub fn new_configuration() -> io::Result<String> {
    Ok(EXAMPLE.replace(EXAMPLE_SECRET, &new_key()?))
}

/// A gossip key: 32 random bytes in base64.
pub(super) fn new_key() -> io::Result<String> {
    let mut key = [0; 32];
    SysRng.try_fill_bytes(&mut key).map_err(io::Error::other)?;
    Ok(BASE64_STANDARD.encode(key))
}
