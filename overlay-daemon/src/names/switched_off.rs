//! Builds the table of a node whose names were disabled: network members only, no names.
//!
//! Such a node keeps replicating. Its peers cannot distinguish silence from a fault, so they would
//! otherwise keep its last members forever.

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use cni::admission;
use names::{Origin, Record, Table};
use node_api::config::Config;
use node_api::state_files;
use tracing::debug;

use super::directory::Directory;
use super::leases::{LeaseWatch, Leases};
use super::members;
use super::outputs::LocalMembers;
use super::own::OwnTable;
use crate::core::{State, publish};

/// Whether this node ever had names enabled, so that peers may still hold its table. The evidence
/// is the stored directory, or the file that lists the local members with rules.
pub(super) fn is_known_to_peers(config: &Config) -> bool {
    state_files::NAMES.path(&config.state_dir).exists()
        || config.run_dir.join(admission::FILE).exists()
}

/// Takes the place of [`OwnNames`](super::own::OwnNames).
#[derive(Debug)]
pub(super) struct OwnMembers {
    state: State,
    watch: LeaseWatch,
}

impl OwnMembers {
    /// Reads the leases, and publishes their members.
    pub fn new(config: &Config, state: &State, watch: LeaseWatch) -> Self {
        let directory = state.shared::<Directory>();
        // The stored table stands in until the leases can be read.
        if let Some(stored) = directory.read().index.get(&config.node_name) {
            let (table, _) = Table::new(stored.table.essential_records());
            publish(&state.output(), OwnTable(Arc::new(table)));
        }
        let own = Self {
            state: state.clone(),
            watch,
        };
        own.publish(own.watch.read_blocking());
        own
    }

    pub async fn run(mut self) -> Infallible {
        loop {
            match self.watch.read_if_changed().await {
                Ok(None) => {}
                Ok(Some(leases)) => self.publish(Ok(leases)),
                Err(error) => self.publish(Err(error)),
            }
            self.watch.changed().await;
        }
    }

    /// Publishes the result of reading the leases. After an error, the previous table stays.
    fn publish(&self, leases: io::Result<Leases>) {
        match leases {
            Ok(leases) => {
                publish(&self.state.output(), OwnTable(Arc::new(table_of(&leases))));
                publish(&self.state.output(), LocalMembers(Some(leases.members)));
            }
            Err(error) => {
                debug!(%error, "cannot read the networks of containers");
                publish(&self.state.output(), LocalMembers(None));
            }
        }
    }
}

/// The table with the records for the networks of the members, and no names.
fn table_of(leases: &Leases) -> Table {
    let mut names: Vec<(String, IpAddr)> = Vec::new();
    for (address, local) in leases.members.iter() {
        for name in members::encode(&local.member) {
            names.push((name, *address));
        }
    }
    let records = names.iter().map(|(name, address)| Record {
        name,
        address: *address,
        origin: Origin::Manual,
    });
    let (table, _excess) = Table::new(records);
    table
}
