//! Tracks container names and networks across all nodes. The `names` crate implements the protocol.
//!
//! ```text
//! files of host-local ─▶ leases ─▶ own ─▶ replication ◀─▶ peers/
//!        heddle names ─▶ routes ─▶ ┘│        │
//!                                   ▼        ▼
//!                                   directory ◀─▶ stored
//! ```
//!
//! `own` builds this node's table from the leases and the operator's changes (`manual`,
//! `manual_file`); with `names = false`, `switched_off` takes its place. `replication` exchanges
//! tables with peers. Both write to the `directory`, which other features read and `stored` saves
//! to disk.
//!
//! # Terms
//! - A *resident* is an address of a container that belongs to a non-default network. It is
//!   *attached* to the networks of its own interface. *Local* residents come from this node's
//!   leases.
//! - Each node publishes a *table* of records, with its names and its residents. The records that
//!   describe residents are *essential*. A record is *foreign* if its address is outside the CIDRs
//!   of its node, and a table is *hidden* while its node is down or silent.
//! - The *directory* holds every node's table. It is *complete* once each peer's table has arrived
//!   or is overdue; until then, a name that it lacks may still exist.
//! - The *replica* is the protocol's state machine, which does no I/O. A peer *acknowledges* the
//!   version of this node's table that it holds.
//! - A *listed* name has the form that `heddle names` shows: `NAME`, or `NAME.NETWORK` outside the
//!   default network.

pub mod directory;
mod leases;
mod listing;
mod manual;
mod manual_file;
pub mod outputs;
mod own;
mod peers;
mod replication;
pub mod residents;
mod routes;
pub mod scope;
mod stored;
mod switched_off;
#[cfg(test)]
mod tests;
mod transport;
mod volumes;

use axum::Router;
use names::Counters;
use node_api::Severity;
use node_api::channel::Kind;
use node_api::status::{About, Status, Warning};

use self::directory::Directory;
use self::leases::LeaseWatch;
use self::own::{OwnNames, OwnReport};
use self::replication::{RefusedRecords, Replication};
use self::scope::ScopedName;
use self::stored::StoredDirectory;
use self::switched_off::OwnResidents;
use self::transport::ChannelTransport;
use self::volumes::VolumesFile;
use crate::core::conditions::Conditions;
use crate::core::{Context, Error, Feature, Metrics, State};
use crate::core::{produces, publish};
use crate::peers::Channel;

const ABOUT: About = About::new("names");

produces!(NamesFeature: Directory, Counters, OwnReport, RefusedRecords, own::OwnTable, own::NameCommand);
produces!(NamesFeature: outputs::LocalResidents, outputs::LocalLookups, outputs::Unnamed, outputs::Acknowledged, outputs::Refresh, VolumesFile);

/// The entry point. Its output is the [`Directory`], which is loaded from disk before any task
/// runs.
#[derive(Debug)]
pub struct NamesFeature;

impl Feature for NamesFeature {
    fn start(&self, context: &mut Context) -> Result<(), Error> {
        let config = context.config.clone();
        let state = context.state.clone();
        // Keep replicating after names are disabled, or peers would keep this node's last residents
        // forever.
        if !config.names && !switched_off::is_known_to_peers(&config) {
            return Ok(());
        }
        let stored = StoredDirectory::new(&config, &state);
        stored.load();
        let leases = LeaseWatch::new(node_host::leases::directory(&config.network));
        if config.names {
            context.spawn_endless(OwnNames::new(&config, &state, leases).run());
        } else {
            context.spawn_endless(OwnResidents::new(&config, &state, leases).run());
        }
        let transport = ChannelTransport::register(&config, &state);
        let replication = Replication::new(&config, &state, stored, transport)?;
        let volumes = config.run_dir.join(node_host::volumes::FILE);
        publish(&state.output(), VolumesFile(Some(volumes)));
        context.track::<OwnReport>();
        context.track::<RefusedRecords>();
        context.spawn_endless(replication.run());
        context.at_exit(async move { StoredDirectory::new(&config, &state).store() });
        Ok(())
    }

    fn conditions(&self, state: &State, conditions: &mut Conditions) {
        conditions.warn(state.watch::<OwnReport>().borrow().warnings.clone());
        conditions.warn(state.watch::<RefusedRecords>().borrow().warning());
    }

    fn status(&self, state: &State, status: &mut Status) {
        let file = state.watch::<VolumesFile>();
        let warnings = file.borrow().warnings(&state.shared(), &status.node);
        status.warnings.extend(warnings);
    }

    fn metrics(&self, state: &State, _: &Status, metrics: &mut Metrics) {
        let directory = state.shared::<Directory>();
        let content = directory.read();
        let mut active = 0;
        let mut down = 0;
        for (_, entry) in content.index.entries() {
            let names = entry
                .records()
                .filter_map(|record| ScopedName::parse(record.name));
            // The table of a node that is down or silent is hidden: its names do not resolve.
            if entry.is_hidden {
                down += names.count();
            } else {
                active += names.count();
            }
        }
        let refused_own = state.watch::<OwnReport>().borrow().refused;
        let refused_of_peers = state.watch::<RefusedRecords>().borrow().count();
        let counts = [
            (["active"], active),
            (["down"], down),
            (["refused"], refused_own + refused_of_peers),
        ];
        let help = "Number of records with the names of containers, by state";
        metrics.gauges("name_records", help, ["state"], counts);
        let help = "1 if the names of all peers have arrived or are overdue, otherwise 0";
        metrics.gauge("name_directory_complete", help, content.is_complete);

        let counters = *state.watch::<Counters>().borrow();
        let help = "Datagrams that replicate names";
        metrics.counters_by_direction("name_datagrams", help, counters.sent, counters.received);
        let help = "Datagrams with names that were malformed or not from a peer";
        let rejected = counters.rejected + state.shared::<Channel>().rejected(Kind::Names);
        metrics.counter("name_datagrams_rejected", help, rejected);
        let help = "Whole tables of names that were fetched from peers";
        metrics.counter("name_tables_fetched", help, counters.fetched);
    }

    fn routes(&self) -> Router<State> {
        routes::router()
    }
}

fn warning(text: String, remedy: &str) -> Warning {
    Warning::new(ABOUT, Severity::Warning, text, remedy)
}
