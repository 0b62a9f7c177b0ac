//! Measurements for the operator and the overlay: probes of the peers, path queries of `heddle trace`, summaries for `heddle cluster`,
//! and the counters of dropped packets.

mod drops;
mod path_query;
mod peers;
mod probe;
mod summaries;

use node_api::status::Status;

use self::drops::DropCounters;
pub use self::peers::TroubledPeers;
use self::probe::ProbeTable;
use crate::core::produces;
use crate::core::{Context, Error, Feature, Metrics, State};

produces!(Diagnostics: DropCounters, ProbeTable, TroubledPeers, std::sync::Arc<crate::overlay::underlay::ProbeFindings>);

/// The entry point. It tells the overlay which paths lose packets, and the membership source which peers answer.
#[derive(Debug)]
pub struct Diagnostics;

impl Feature for Diagnostics {
    fn start(&self, context: &mut Context) -> Result<(), Error> {
        let (config, state) = (context.config.clone(), context.state.clone());
        context.track::<ProbeTable>();
        context.spawn_endless(probe::run(config.clone(), state.clone()));
        context.spawn_endless(path_query::run(config, state.clone()));
        context.spawn_endless(peers::publish_results(state.clone()));
        context.spawn_endless(state.shared::<DropCounters>().run());
        context.spawn_endless(summaries::run(state));
        Ok(())
    }

    fn status(&self, state: &State, status: &mut Status) {
        peers::add_results(state, status);
        let drops = state.shared::<DropCounters>().current().recent.into_iter();
        status.drops = drops
            .map(|(reason, count)| (reason.to_owned(), count))
            .collect();
    }

    fn metrics(&self, state: &State, _: &Status, metrics: &mut Metrics) {
        let drops = state.shared::<DropCounters>().current().total;
        let help = "Packets dropped by the host and by its guards, by reason";
        metrics.counters("drops", help, "reason", drops);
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
