//! The configuration of a new node.
//!
//! The *example* is `conf/heddle.toml`, the template for new files. Its electors are placeholders,
//! so a file that still has them belongs to no cluster.

use std::io;

use base64::prelude::{BASE64_STANDARD, Engine};
use rand::TryRng;
use rand::rngs::SysRng;
use toml::Table;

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

/// Whether the file configures a cluster: either `membership` is not gossip, or `electors` differs
/// from the example's placeholders.
pub(super) fn names_cluster(file: &Table) -> bool {
    has_own(file, "membership") || has_own(file, "electors")
}

/// Whether a file sets a key to something other than the example's value.
pub(super) fn has_own(file: &Table, key: &str) -> bool {
    let value = file.get(key);
    value.is_some() && value != example_table().get(key)
}

pub(super) fn example_table() -> Table {
    let table = toml::from_str(EXAMPLE);
    debug_assert!(table.is_ok(), "conf/heddle.toml is not TOML");
    table.unwrap_or_default()
}
