//! Set and chain names. A name depends only on what the set or chain is for, so a restarted daemon
//! finds the ones that it created before.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use base::IpFamily;
use serde::{Deserialize, Serialize};

use crate::direction::Direction;

/// Name of a set: at most 31 characters of `[a-z0-9-]`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SetName(Arc<str>);

/// Name of a chain: at most 31 characters of `[a-z0-9-]`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ChainName(Arc<str>);

/// A selector's sets, one per family. An address never matches if its family has no set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetBase {
    pub ipv4: Option<SetName>,
    pub ipv6: Option<SetName>,
    /// If the sets are shared, the number that tags this selector's elements.
    pub number: Option<u32>,
}

impl SetBase {
    pub fn for_address(&self, address: IpAddr) -> Option<&SetName> {
        match IpFamily::of(address) {
            IpFamily::Ipv4 => self.ipv4.as_ref(),
            IpFamily::Ipv6 => self.ipv6.as_ref(),
        }
    }
}

impl SetName {
    pub(crate) fn new(prefix: &str, hash: u64, family: IpFamily) -> Self {
        let family = family.choose(4, 6);
        Self(format!("{prefix}-{hash:016x}-{family}").into())
    }

    /// The name of the set that several selectors share.
    pub(crate) fn shared(prefix: &str, family: IpFamily) -> Self {
        let family = family.choose(4, 6);
        Self(format!("{prefix}-shared-{family}").into())
    }

    /// The set's address family, taken from the IP version at the end of its name.
    pub fn family(&self) -> IpFamily {
        if self.0.ends_with('4') {
            IpFamily::Ipv4
        } else {
            IpFamily::Ipv6
        }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl ChainName {
    pub(crate) fn new(prefix: &str, hash: u64) -> Self {
        Self(format!("{prefix}-{hash:016x}").into())
    }

    /// Whether the chain handles connections to pods or from pods.
    pub fn direction(&self) -> Direction {
        if self.0.starts_with(Direction::Ingress.chain_prefix()) {
            Direction::Ingress
        } else {
            Direction::Egress
        }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for SetName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Display for ChainName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// FNV-1a. Unlike the standard library's hashers, it is stable across versions. Users can construct
/// collisions, so definitions are compared before a name is reused.
#[derive(Clone, Copy)]
pub struct StableHash(u64);

impl StableHash {
    const OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0100_0000_01b3;

    /// Begins a hash with `kind`, so that different kinds of objects have different hashes.
    pub fn new(kind: &str) -> Self {
        let mut hash = Self(Self::OFFSET_BASIS);
        hash.add(kind);
        hash
    }

    /// Adds text with its length, so that "ab", "c" differs from "a", "bc".
    pub fn add(&mut self, text: &str) {
        self.add_number(text.len() as u64);
        self.add_bytes(text.as_bytes());
    }

    pub fn add_number(&mut self, number: u64) {
        self.add_bytes(&number.to_le_bytes());
    }

    pub fn finish(self) -> u64 {
        self.0
    }

    fn add_bytes(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(Self::PRIME);
        }
    }
}

/// The first unused value at or after `hash`.
pub fn free_hash(hash: u64, is_used: impl Fn(u64) -> bool) -> u64 {
    let mut free = hash;
    while is_used(free) {
        free = free.wrapping_add(1);
    }
    free
}
