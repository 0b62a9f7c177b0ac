//! Upgrades a state file written by any earlier release.
//!
//! | written before | lacks                        | becomes                                       |
//! |----------------|------------------------------|-----------------------------------------------|
//! | 0.1.0 build 2  | `private_key`                | the next session generates one                |
//! | 0.1.0 build 2  | keys of records and grants   | [`UNKNOWN`](crate::PublicKey::UNKNOWN)        |
//! | 0.1.0 build 3  | `name`, `address`            | the next session stores the configured ones   |
//! | 0.1.0 build 3  | `election`                   | list 0, from the configuration                |
//! | 0.2.0          | the holders of the seats     | this node's seat is bound, the others unbound |
//! | 0.3.0          | promises and removals        | expiring grants; tombstones without removals  |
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
