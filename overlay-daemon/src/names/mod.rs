//! The names and the networks of the containers of all nodes. The crate `names` has the protocol.
//!
//! ```text
//! files of host-local ─▶ leases ─▶ own ─▶ replication ◀─▶ peers/
//!        heddle names ─▶ routes ─▶ ┘│        │
//!                                   ▼        ▼
//!                                   directory ◀─▶ stored
//! ```

pub mod directory;
mod leases;
mod listing;
mod manual;
mod manual_file;
pub mod members;
pub mod outputs;
mod own;
mod peers;
mod replication;
mod routes;
pub mod scope;
mod stored;
mod switched_off;
mod volumes;

use axum::Router;
use names::Counters;
use node_api::Severity;
use node_api::channel::Kind;
use node_api::status::{About, Status, Warning};

use self::directory::Directory;
use self::own::{OwnNames, OwnReport};
use self::replication::{RefusedRecords, Replication};
use self::stored::Stored;
use self::volumes::VolumesFile;
use crate::core::conditions::Conditions;
use crate::core::{Context, Error, Feature, Metrics, State};
use crate::core::{produces, publish};
use crate::peers::Channel;

/// The subject of this feature's warnings.
const ABOUT: About = About::new("names");

produces!(NamesFeature: Directory, Counters, OwnReport, RefusedRecords, own::OwnTable, own::NameCommand);
produces!(NamesFeature: outputs::LocalMembers, outputs::Acknowledged, outputs::Refresh, VolumesFile);

/// The entry point. Its output is the [`Directory`], which has the stored names before any task runs.
#[derive(Debug)]
pub struct NamesFeature;

impl Feature for NamesFeature {
    fn start(&self, context: &mut Context) -> Result<(), Error> {
        let (config, state) = (context.config.clone(), context.state.clone());
        if !config.names && !switched_off::is_known_to_peers(&config) {
            return Ok(());
        }
        let stored = Stored::new(&config, &state);
        stored.load();
        if config.names {
            context.spawn_endless(OwnNames::new(&config, &state).run());
        } else {
            context.spawn_endless(switched_off::OwnMembers::new(&config, &state).run());
        }
        let replication = Replication::new(&config, &state, stored)?;
        let volumes = config.run_dir.join(node_host::volumes::FILE);
        publish(&state.output(), VolumesFile(Some(volumes)));
        context.track::<OwnReport>();
        context.track::<RefusedRecords>();
        context.spawn_endless(replication.run());
        context.at_exit(async move { Stored::new(&config, &state).store() });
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
        let counts = content.index.entries().map(|(_, entry)| {
            let state = if entry.is_hidden { "down" } else { "active" };
            (
                [state],
                entry
                    .records()
                    .filter_map(|record| scope::ScopedName::parse(record.name))
                    .count(),
            )
        });
        let refused = state.watch::<OwnReport>().borrow().refused
            + state.watch::<RefusedRecords>().borrow().count();
        let others = [(["active"], 0), (["down"], 0), (["refused"], refused)];
        let help = "Number of records with the names of containers, by state";
        metrics.gauges("name_records", help, ["state"], counts.chain(others));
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

/// A warning about records, for the status.
fn warning(text: String, remedy: &str) -> Warning {
    Warning::new(ABOUT, Severity::Warning, text, remedy)
}
