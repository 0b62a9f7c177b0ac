//! Builds the table of a node whose names were disabled: network residents only, no names.
//!
//! Such a node keeps replicating. Its peers cannot distinguish silence from a fault, so they would
//! otherwise keep its last residents forever.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;

use cni::admission;
use names::Table;
use node_api::config::Config;
use node_api::state_files;
use tracing::debug;

use super::directory::Directory;
use super::leases::{LeaseWatch, Leases};
use super::outputs::LocalResidents;
use super::own::OwnTable;
use super::residents;
use crate::core::{State, publish};

/// Whether this node ever had names enabled, so that peers may still hold its table. The evidence
/// is the stored directory, or the file that lists the local residents with rules.
pub(super) fn is_known_to_peers(config: &Config) -> bool {
    state_files::NAMES.path(&config.state_dir).exists()
        || config.run_dir.join(admission::FILE).exists()
}

/// Takes the place of [`OwnNames`](super::own::OwnNames).
#[derive(Debug)]
pub(super) struct OwnResidents {
    state: State,
    watch: LeaseWatch,
}

impl OwnResidents {
    /// Reads the leases, and publishes their residents.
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
                publish(&self.state.output(), LocalResidents(Some(leases.residents)));
            }
            Err(error) => {
                debug!(%error, "cannot read the networks of containers");
                publish(&self.state.output(), LocalResidents(None));
            }
        }
    }
}

/// The table with the records for the networks of the residents, and no names.
fn table_of(leases: &Leases) -> Table {
    let local = leases.residents.iter();
    let (table, _excess) =
        residents::table(&[], local.map(|(address, it)| (*address, &it.resident)));
    table
}
