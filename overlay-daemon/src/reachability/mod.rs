//! Finds out by probes which peers answer, and on which paths. The overlay chooses endpoints and closes direct paths by the results.

mod peers;
mod probe;

use std::sync::Arc;

use node_api::status::Status;

pub use self::peers::TroubledPeers;
use self::probe::ProbeTable;
use crate::core::{Context, Error, Feature, Metrics, State, produces};
use crate::overlay::underlay::ProbeFindings;

produces!(Reachability: ProbeTable, TroubledPeers, Arc<ProbeFindings>);

/// The entry point. It tells the overlay which paths lose packets, and the membership source which peers answer.
#[derive(Debug)]
pub struct Reachability;

impl Feature for Reachability {
    fn start(&self, context: &mut Context) -> Result<(), Error> {
        let state = context.state.clone();
        context.track::<ProbeTable>();
        context.spawn_endless(probe::run(context.config.clone(), state.clone()));
        context.spawn_endless(peers::publish_results(state));
        Ok(())
    }

    fn status(&self, state: &State, status: &mut Status) {
        peers::add_results(state, status);
    }

    fn metrics(&self, state: &State, _: &Status, metrics: &mut Metrics) {
        let probes = state.watch::<ProbeTable>();
        let probes = probes.borrow();
        metrics.counter(
            "probes_sent",
            "Probes sent to peers through the overlay",
            probes.sent,
        );
        metrics.counter(
            "probes_lost",
            "Probes without a reply within a second",
            probes.lost,
        );
        let help = "Round trip time of probes to all peers";
        metrics.add(
            "probe_round_trip_seconds",
            help,
            probes.round_trip_times.0.clone(),
        );
        let help = "Ratio of lost probes, observed once for each ten probes of a peer";
        metrics.add("probe_loss_ratio", help, probes.loss_ratios.0.clone());
    }
}
