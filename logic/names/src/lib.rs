//! Container names and their replication between nodes. This crate performs no I/O and reads no
//! clock.
//!
//! Each node writes one [`Table`]. Its [`Replica`] sends the changes to all peers and keeps a copy
//! of their tables, and an [`Index`] answers lookups.
//!
//! Because each table has a single writer, it needs neither tombstones nor clocks, and lookups
//! never involve another node. Nodes exchange tables over the overlay because a table wouldn't fit
//! in a gossip record, and with etcd every container would cause a cluster-wide write. Datagrams
//! aren't signed: anyone who can read and inject packets on an unencrypted underlay can forge
//! names, just as they can forge pod traffic.
//!
//! # Terms
//! - *push*: updating a peer's copy of this node's table, either with a delta or with a query that
//!   prompts the peer to fetch the table
//! - *fetch*: downloading a peer's table chunk by chunk, in a *transfer*
//! - *token*: a random value that a node chooses for each peer. By echoing it, the peer proves that
//!   it can receive at its address.
//! - *hidden* copy: a copy that lookups ignore because its owner is down or silent

#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod index;
mod message;
mod record;
mod replica;
mod table;

pub use self::index::{Index, NodeTable};
pub use self::message::{MAGIC, MAX_DATAGRAM};
pub use self::record::{Origin, Record, is_valid_name};
pub use self::replica::{Counters, Output, PeerTable, Replica};
pub use self::table::{ESSENTIAL, MAX_TABLE_SIZE, Table};
