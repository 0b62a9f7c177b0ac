//! Upgrades a state file written by any earlier release.
//!
//! | written before | lacks                        | becomes                                       |
//! |----------------|------------------------------|-----------------------------------------------|
//! | 0.1.0 build 2  | `private_key`                | the next session generates one                |
//! | 0.1.0 build 2  | keys of records and grants   | [`UNKNOWN`](crate::PublicKey::UNKNOWN)        |
//! | 0.1.0 build 3  | `name`, `address`            | the next session stores the configured ones   |
//! | 0.1.0 build 3  | `election`                   | list 0, from the configuration                |
//! | 0.2.0          | the holders of the seats     | this node's seat is bound, the others unbound |
//! | 0.3.0          | promises and removals        | grants that expire, and tombstones alone      |
//!
//! A missing field is read as its default, which the protocol treats like a new node's state.
//! [`PersistentState::migrate`] does the rest. It can't invent another node's key, or change a
//! signed record: both are replaced when that node is next heard from.

use crate::interface::PersistentState;
use crate::transit::NodeId;

impl PersistentState {
    /// Brings a state that was just read from its file up to date. A current state is unchanged.
    #[must_use]
    pub fn migrate(mut self) -> Self {
        // A node with grants held the seat at its stored address. Binding the seat lets the node
        // keep it if it now starts at another address.
        let list = &mut self.election.list;
        if let Some(address) = self.address
            && let Some(key) = &self.private_key
            && list.addresses.contains(&address)
            && !self.grants.is_empty()
        {
            let own_id = NodeId::of(key.public());
            list.holders.by_seat.entry(address).or_insert(own_id);
        }
        self
    }
}
