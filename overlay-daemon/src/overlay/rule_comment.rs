//! The comment that identifies a version of our nftables rules.

use netlink::nft::Expr;
use sha2::{Digest, Sha256};

/// Returns the comment to attach to each of `rules`: a hash of all the rules and their chains.
/// Hashing the `Debug` output works because it consists of the bytes sent to the kernel.
pub(super) fn rule_comment(rules: &[(&str, Expr)]) -> String {
    let digest = Sha256::digest(format!("{rules:?}"));
    format!("heddle {}", hex::encode(&digest[..8]))
}
