//! A pod's permission to reach an address.

use std::net::IpAddr;

/// The maximum length of an nftables element comment.
const MAX_COMMENT: usize = 127;

/// An element of the kernel's set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    pub pod: IpAddr,
    pub address: IpAddr,
    /// See [`policy::Domains::valid_number`] and [`policy::Domains::expired_number`].
    pub number: u64,
    /// The TTL and the matching name, from which the next daemon restores the grant. Empty in a
    /// removed grant.
    pub comment: String,
}

/// The changes that have yet to be written to the kernel.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct GrantChanges {
    pub added: Vec<Grant>,
    pub removed: Vec<Grant>,
}

/// Builds a grant's comment, `TTL NAME`, for the next daemon to read. If that is too long, as many
/// leading labels as necessary are replaced by a single `_`; only a wildcard matches such a name.
/// Empty if even the last label is too long.
pub(crate) fn comment(ttl: u32, name: &str) -> String {
    let complete = format!("{ttl} {name}");
    if complete.len() <= MAX_COMMENT {
        return complete;
    }
    name.match_indices('.')
        .map(|(dot, _)| format!("{ttl} _{}", &name[dot..]))
        .find(|text| text.len() <= MAX_COMMENT)
        .unwrap_or_default()
}

impl Grant {
    /// Parses the [`comment`]; `None` if it is empty or was written by another program.
    pub(crate) fn ttl_and_name(&self) -> Option<(u32, &str)> {
        let (ttl, name) = self.comment.split_once(' ')?;
        Some((ttl.parse().ok()?, name))
    }
}
