//! The nftables table that several features share. Each feature deletes its own part, and the last
//! one deletes the table.

use cni::{Call, identity};
use netlink::nft::{ChainInfo, Family, Table, Transaction};

/// Name of the plugins' tables, `inet heddle_cni` and `bridge heddle_cni`.
pub const NAME: &str = "heddle_cni";

/// The table for IPv4 and IPv6 packets.
pub const TABLE: Table = Table::new(Family::Inet, NAME);

/// The table for frames that pass a bridge.
pub const BRIDGE_TABLE: Table = Table::new(Family::Bridge, NAME);

/// The comment of all rules and elements that belong to the attachment.
pub fn owner_comment(call: &Call) -> String {
    identity::label(&call.conf.name, &call.attachment, identity::COMMENT_MAX)
}

/// The chains, sets and maps of one feature.
#[derive(Debug)]
pub struct TablePart<'a> {
    /// The chains that have a fixed name.
    pub chains: &'a [&'a str],
    /// Name prefix of all other chains.
    pub prefix: &'a str,
    /// Names of the sets and maps.
    pub sets: &'a [&'a str],
}

impl TablePart<'_> {
    /// Whether `chain` belongs to this feature.
    pub fn has(&self, chain: &ChainInfo) -> bool {
        self.chains.contains(&chain.name.as_str()) || chain.name.starts_with(self.prefix)
    }

    /// Deletes the part, or the whole table if it contains nothing else. `chains` are all chains of
    /// the table.
    pub fn delete(&self, transaction: &mut Transaction, chains: &[ChainInfo]) {
        let own: Vec<_> = chains.iter().filter(|chain| self.has(chain)).collect();
        if own.is_empty() {
            return;
        }
        if own.len() == chains.len() {
            transaction.delete_table();
            return;
        }
        // The kernel refuses to delete an object that is in use. Rules refer to sets and chains,
        // and map elements refer to chains, so delete the rules first, then the sets, then the
        // chains.
        for chain in &own {
            transaction.flush_chain(&chain.name);
        }
        for name in self.sets {
            transaction.delete_set(name);
        }
        for chain in own {
            transaction.delete_chain(&chain.name);
        }
    }
}
