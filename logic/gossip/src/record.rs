//! The record that a node publishes, and the hashes used to compare records.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::node::{Node, Reach};
use crate::signature::{PrivateKey, PublicKey, Purpose, Signature};
use crate::transit::{self, NodeId};

/// Number of buckets into which records are hashed for comparison.
pub const BUCKETS: usize = 64;

/// The lowest [`Record::version`] of a supported release. A lower version marks an
/// [outdated](Record::is_outdated) node.
///
/// The version also tells which features a node supports. We can't add a signed field for that
/// purpose, because older peers would fail to decode the record.
pub const FIRST_VERSION: u32 = 1 << 28;
/// From this version on, the version's lowest bit holds [`Record::is_trusting`].
const FIRST_VERSION_WITH_TRUST: u32 = 1 << 29;
/// The increment between two versions of a record. It is 2 because the lowest bit holds
/// [`Record::is_trusting`], and the version must increase even when that bit is cleared.
pub const VERSION_STEP: u32 = 2;
/// The first version in which a record's address determines its [`Record::reach`]. State files may
/// still hold older records. We can't migrate those records, because they are signed.
const FIRST_VERSION_WITH_REACH: u32 = 3 << 26;

/// A node's published data with its version. Only the node itself creates and signs new versions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Data for the overlay.
    pub node: Node,
    /// Address and port for gossip. The address also determines [`Record::reach`].
    pub address: SocketAddr,
    /// See [`crate::PersistentState::instance`].
    pub instance: u64,
    /// Session that created this version; a higher session is newer.
    pub session: u64,
    /// Version within the session.
    pub version: u32,
    /// Generation of the SWIM identity.
    pub generation: u64,
    pub slot: Option<u32>,
    /// Whether this is a tombstone: the node and all its sessions up to this one are removed
    /// permanently. Not signed, because `heddle forget` sets it on another node.
    pub forgotten: bool,
    /// The node's public key. In a stored record, it may be [`PublicKey::UNKNOWN`].
    #[serde(default)]
    pub key: PublicKey,
    /// Signature over all other fields except `forgotten`, made with `key`.
    #[serde(default)]
    pub signature: Signature,
}

impl Record {
    /// Session and version, which order two versions of a record. A tombstone is newer than all
    /// versions of its session.
    pub fn stamp(&self) -> (u64, u32) {
        let version = if self.forgotten {
            u32::MAX
        } else {
            self.version
        };
        (self.session, version)
    }

    /// Whether the session that published this record runs a release that is too old to gossip
    /// with. The node may have been upgraded since.
    pub fn is_outdated(&self) -> bool {
        self.version < FIRST_VERSION
    }

    /// See [`Node::is_trusting`]. A record stores this flag in the lowest bit of its version. The
    /// field of the same name in [`Record::node`] is left unset.
    pub fn is_trusting(&self) -> bool {
        self.version >= FIRST_VERSION_WITH_TRUST && self.version & 1 == 1
    }

    pub(crate) fn set_trusting(&mut self, is_trusting: bool) {
        self.version = (self.version & !1) | u32::from(is_trusting);
    }

    pub fn id(&self) -> NodeId {
        NodeId::of(self.key)
    }

    /// How other sites reach the node. This is inferred from its gossip address, which is either
    /// one of its endpoints, a transit address, or a router's public address.
    pub fn reach(&self) -> Reach {
        match self.address.ip() {
            _ if self.version < FIRST_VERSION_WITH_REACH => Reach::Local,
            ip if self.node.endpoints.contains(&ip) => Reach::Local,
            ip if transit::PREFIX.contains(ip) => Reach::Hidden,
            ip => Reach::Public(ip),
        }
    }

    /// The gossip address within the node's own site.
    pub fn local_address(&self) -> SocketAddr {
        let first = self.node.endpoints.first();
        first.map_or(self.address, |ip| (*ip, self.address.port()).into())
    }

    /// Whether others can dial the node at this address.
    pub fn is_at(&self, ip: IpAddr) -> bool {
        self.address.ip() == ip
            || (self.reach() != Reach::Hidden && self.node.endpoints.contains(&ip))
    }

    /// The version that marks the node as permanently removed.
    pub fn tombstone(&self) -> Self {
        Self {
            forgotten: true,
            ..self.clone()
        }
    }

    /// Signs this version. `key` must be the private key for [`Record::key`].
    pub fn sign(&mut self, key: &PrivateKey) {
        let content = self.signed_content();
        debug_assert!(content.is_ok(), "{content:?}");
        // A record that can't be encoded can't be sent either, so it needs no signature.
        if let Ok(content) = content {
            self.signature = key.sign(Purpose::Record, &content);
        }
    }

    /// Whether the node has signed this version.
    pub fn is_signed(&self) -> bool {
        self.signed_content()
            .is_ok_and(|content| self.key.verify(Purpose::Record, &content, &self.signature))
    }

    /// The bytes that the signature covers: the encoded record with `signature` and `forgotten`
    /// reset.
    fn signed_content(&self) -> postcard::Result<Vec<u8>> {
        let unsigned = Self {
            forgotten: false,
            signature: Signature::default(),
            ..self.clone()
        };
        postcard::to_allocvec(&unsigned)
    }

    /// Hash of name, key and version. Nodes compare it in digests, so its input and their order are
    /// part of the protocol.
    pub fn hash(&self) -> u32 {
        let (session, version) = self.stamp();
        let hash = fnv(&[
            self.node.name.as_bytes(),
            self.key.bytes(),
            &session.to_be_bytes(),
            &version.to_be_bytes(),
        ]);
        // Folds the upper half into the lower one.
        (hash ^ (hash >> 32)) as u32
    }

    /// Bucket of the record, below [`BUCKETS`].
    pub fn bucket(&self) -> usize {
        (name_hash(&self.node.name) % BUCKETS as u64) as usize
    }
}

/// The [`Record::version`] with which a session starts.
pub fn first_version(is_trusting: bool) -> u32 {
    FIRST_VERSION_WITH_TRUST | u32::from(is_trusting)
}

/// SWIM's identity for one run of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Identity {
    /// Increases whenever the process starts or peers declare it down.
    pub generation: u64,
    /// [`name_hash`] of the node's name.
    pub id: u64,
    /// Address and port for gossip.
    pub addr: SocketAddr,
}

/// Hash of a node name, identical on all nodes.
pub fn name_hash(name: &str) -> u64 {
    fnv(&[name.as_bytes()])
}

/// FNV-1a followed by the finalizer of MurmurHash3. Not collision resistant: only members can
/// choose the input.
fn fnv(parts: &[&[u8]]) -> u64 {
    const OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0000_0100_0000_01b3;
    let mut hash = OFFSET_BASIS;
    for byte in parts.iter().copied().flatten() {
        hash = (hash ^ u64::from(*byte)).wrapping_mul(PRIME);
    }
    // Finish with MurmurHash3's `fmix64`, so that every output bit depends on every input bit.
    hash = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    hash = (hash ^ (hash >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    hash ^ (hash >> 33)
}
