//! Upgrades a state file written by any earlier release.
//!
//! What an older file lacks, and what takes its place:
//!
//! - Before 0.1.0 build 2, there is no `private_key`, so the next session generates one. Records
//!   and grants have no keys, so they get [`UNKNOWN`](crate::PublicKey::UNKNOWN).
//! - Before 0.1.0 build 3, there is no `name` or `address`, so the next session stores the
//!   configured ones. There is no `election` either, so list 0 is taken from the configuration.
//! - Before 0.2.0, seats have no holders. This node's seat is bound, and the others stay unbound.
//! - Before 0.3.0, there are no promises, so all grants can expire. There are no removals either,
//!   so a forgotten node has only a tombstone.
//!
//! A missing field gets its default value, which is the same as on a new node.
//! [`PersistentState::migrate`] makes the remaining changes. It can't supply another node's missing
//! key, or modify that node's signed record. The key and the record are replaced when that node
//! next sends its record.

use crate::interface::PersistentState;
use crate::transit::NodeId;

impl PersistentState {
    /// Converts a state that was just read from its file to the current format. A state in the
    /// current format is returned unchanged.
    #[must_use]
    pub fn migrate(mut self) -> Self {
        // If this node has grants, it was the elector at its stored address. Bind that seat to the
        // node's key, so that the node keeps the seat even if it starts at another address.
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
