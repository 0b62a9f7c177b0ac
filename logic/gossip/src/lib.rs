//! Membership and ownership of node CIDRs without a central store: SWIM failure detection, replicated node records, and
//! claims that a majority of electors must grant.
//!
//! This crate is a state machine without I/O: it opens no socket, reads no clock and writes no file. The driver passes
//! in datagrams and timer events with the current time, and carries out the returned [`Output`]s in order. The same
//! code therefore runs in the daemon and in the simulation (`tests/simulation`). `docs/develop/gossip.md` describes the protocol
//! and why two nodes never own the same CIDR.
//!
//! # Layout
//! In reading order; each module uses only those listed after it.
//!
//! - [`transport`]: [`Gossip`], the entry: the state machine behind encryption, with counters
//! - [`older_peers`]: the nodes that use version 1 of the protocol
//! - [`machine`]: combines members, records, grants and claims
//! - [`owner`]: this node's claim of a slot; starts with its state diagram
//! - [`elector`]: grants of slots to owners
//! - [`swim`]: failure detection, by the crate `foca`
//! - [`record_store`]: the records of all nodes, spread by updates and digests
//! - [`storage`]: which part of the state is on disk, and what may be sent before it is
//! - [`interface`]: settings, inputs, outputs and persistent state
//! - [`keyring`]: the encryption keys in force, and the steps that replace them
//! - [`seal`]: encryption, signature and replay protection of datagrams
//! - [`wire`]: the messages
//! - [`election`]: the numbered list of electors, the choice of the next one, and the handover of grants
//! - [`removals`]: the keys of the nodes that are no members any more
//! - [`record`], [`node`], [`claim`]: the published data
//! - [`transit`]: the addresses that follow from a key
//! - [`signature`]: the key pair of a node
//! - [`limits`]: sizes and ranges of values

mod appended;
pub mod claim;
pub mod election;
pub mod elector;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
pub mod interface;
pub mod keyring;
pub mod limits;
pub mod machine;
pub mod node;
pub mod older_peers;
pub mod owner;
pub mod record;
pub mod record_store;
pub mod removals;
pub mod seal;
pub mod signature;
pub mod storage;
pub mod swim;
pub mod transit;
pub mod transport;
pub mod wire;

pub use claim::{Claim, ClaimState, FenceReason, Grant};
pub use interface::{
    AbsentNodes, Arrival, Electors, Input, Member, NameConflict, Naming, Newcomer, Output,
    PersistentState, Predecessor, Refusal, RotationProgress, Settings, Time,
};
pub use keyring::Keyring;
pub use machine::Machine;
pub use node::{Liveness, Node, Reach, TunnelKeys};
pub use owner::slot_order::SlotOrder;
pub use record::Record;
pub use seal::Key;
pub use signature::{PrivateKey, PublicKey};
pub use storage::StateWriter;
pub use transit::{Lane, NodeId};
pub use transport::{Counters, Gossip, Mismatch};

#[cfg(test)]
mod tests;
