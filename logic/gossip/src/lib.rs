//! Membership and ownership of node CIDRs without a central store: SWIM failure detection,
//! replicated node records, and claims that a majority of electors must grant.
//!
//! This crate is a state machine without I/O: it opens no socket, reads no clock and writes no
//! file. The driver passes in datagrams and timer events with the current time, and carries out the
//! returned [`Output`]s in order. The same code therefore runs in the daemon and in the simulation
//! (`tests/simulation`). `docs/develop/gossip.md` describes the protocol and why two nodes never
//! own the same CIDR.
//!
//! # Terms
//! Nodes:
//!
//! - *instance*: a random number that identifies one installation of a node
//! - *session*: a number that identifies one run of the daemon; it increases with every restart
//! - *record*: what a node publishes about itself, signed with its key. A *restored* record was
//!   loaded from the state file and hasn't been received from a peer since startup.
//! - *outdated* node: a node whose release is too old to gossip with. Its record is kept and its
//!   datagrams are dropped.
//! - *tombstone*: a record that marks its node as forgotten
//! - *removal*: a permanent ban on a node's key, which may also *take away* the node's slot
//! - *digest*: a set of hashes over all records, which two nodes compare to find differences
//! - *round*: the periodic work, done about once a second; an idle node *rests* between rounds
//! - *probation*: the first few seconds after a node starts at a new address, during which it may
//!   turn out to be a clone
//!
//! Node CIDRs:
//!
//! - *slot*: the index of a node CIDR within the cluster CIDR. A node *claims* it in a numbered
//!   *attempt*, each *elector* *grants* it to one node at a time, and the grants of a majority make
//!   that node its *owner*.
//! - *quarantine*: how long an elector reserves a slot after the owner's last claim
//! - *kept* grant: a grant that never expires. The elector *promises* this to the owner.
//! - *fenced* claim: a claim that hasn't been confirmed recently. New pods get no addresses from
//!   its slot.
//!
//! Electors:
//!
//! - *list*: a numbered set of electors; list 0 comes from the configuration. An *automatic* list
//!   is chosen by the nodes themselves. A *forced* list replaces the previous list without its
//!   electors' consent.
//! - *seat*: an address in a list. Its *holder* is the node that casts the seat's vote, identified
//!   by key. The seat is *unbound* until that key is known, and *vacant* if the holder is known to
//!   be gone for good.
//! - *handover*: copying the grants to the electors of a new list, which then *serve* that list
//!
//! Addresses:
//!
//! - *transit address*: an address derived from a node's key, used only inside WireGuard tunnels
//! - *hidden* node: a node behind NAT that other sites can't dial; it publishes its transit address
//! - *sealed* for an address: encrypted so that the receiver can only open the datagram if it
//!   considers that address its own. The transit address, `id.address(Lane::ANY)`, works wherever
//!   the node is.
//! - *sighting*: an address at which a peer sees this node, but which isn't one of this node's own
//!
//! # Layout
//! In reading order; each module uses only those listed after it.
//!
//! - [`transport`]: [`Gossip`], the entry point, which adds encryption and counters to the machine
//! - [`machine`]: combines members, records, grants and claims
//! - `parts`: the state of the machine, with one type for each concern
//! - [`owner`]: this node's claim of a slot; starts with its state diagram
//! - [`elector`]: grants of slots to owners
//! - [`swim`]: failure detection, using the `foca` crate
//! - [`record_store`]: the records of all nodes, spread by updates and digests
//! - [`storage`]: which part of the state is on disk, and what may be sent before it is
//! - `migration`: brings a state file of any release up to date
//! - [`interface`]: settings, inputs, outputs and persistent state
//! - [`keyring`]: the active encryption keys and their rotation
//! - [`seal`]: encryption, signature and replay protection of datagrams
//! - [`wire`]: the messages
//! - [`election`]: the numbered list of electors, the choice of the next one, and the handover of
//!   grants
//! - [`removals`]: the keys of former members
//! - [`record`], [`node`], [`claim`]: the published data
//! - [`transit`]: addresses derived from a node's key
//! - [`signature`]: a node's key pair
//! - `encoding`: the size and hash of an encoded value
//! - [`limits`]: size limits and value ranges

mod appended;
pub mod claim;
pub mod election;
pub mod elector;
mod encoding;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
pub mod interface;
pub mod keyring;
pub mod limits;
pub mod machine;
mod migration;
pub mod node;
pub mod owner;
mod parts;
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
