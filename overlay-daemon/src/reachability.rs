//! Probes peers to learn which ones answer, and on which paths. The overlay uses the results to
//! choose endpoints, close direct paths and lower MTUs.
//!
//! # Terms
//! - An *endpoint* is an underlay address of a peer.
//! - A *fallback* is a peer's IPv6 endpoint while its IPv4 endpoint does not respond.
//! - A *direct path* leads to a peer in the same segment without encapsulation. It is *filtered* if
//!   the underlay drops packets with pod addresses on it, and is then *closed* until a test
//!   succeeds.
//! - *Tests* are short series of datagrams that run on their own timers.
//! - The *opinion* is a byte in each probe that carries the sender's view of the path. It is
//!   `Missing` in probes that CLI commands send.
//! - *One-way probes* get no reply; the receiver records their arrival. The *second family* is the
//!   address family that the other probes do not use.
//! - The *pace* is how often peers send probes, which determines when a probe counts as missing.

mod inherited;
mod lost_ipv6;
mod peers;
mod probe;

use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use axum::routing::post;
use axum::{Router, extract};
use node_api::status::{About, Status};
use tokio::sync::oneshot;
use tokio::time::timeout;

use self::inherited::StoredFindings;
pub use self::peers::TroubledPeers;
use self::probe::{MeasureMtus, ProbeTable};
use crate::core::events::{self, EventDetails};
use crate::core::{Context, Error, Feature, Metrics, State, produces};
use crate::overlay::underlay::ProbeFindings;

produces!(Reachability: ProbeTable, TroubledPeers, Arc<ProbeFindings>, MeasureMtus);

/// Long enough to find a reduced path MTU, but shorter than the CLI's timeout.
const MEASUREMENT_TIMEOUT: Duration = Duration::from_secs(4);

/// The entry point. The feature tells the overlay which paths lose packets, and the membership
/// source which peers answer.
#[derive(Debug)]
pub struct Reachability;

impl Feature for Reachability {
    fn start(&self, context: &mut Context) -> Result<(), Error> {
        let state = context.state.clone();
        context.track::<ProbeTable>();
        let stored = StoredFindings::open(&context.config, &state);
        peers::inherit_findings(&context.config, &state, &stored);
        context.spawn_endless(probe::run(context.config.clone(), state.clone()));
        context.spawn_endless(peers::publish_results(state, stored));
        Ok(())
    }

    fn status(&self, state: &State, status: &mut Status) {
        peers::add_results(state, status);
    }

    fn events(&self, old: &Status, new: &Status) -> Vec<EventDetails> {
        events::of_warnings(old, new, &About::PATHS, "paths")
    }

    fn routes(&self) -> Router<State> {
        Router::new().route("/measure-mtus", post(measure_mtus))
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

/// Measures the MTUs of all paths, for `heddle doctor`: an idle node rarely sends large probes.
/// Responds with 204 if the measurement finished, 202 if it is still running, and 503 if it cannot
/// start.
async fn measure_mtus(extract::State(state): extract::State<State>) -> StatusCode {
    let (end, ended) = oneshot::channel();
    let queued = state.queue().try_send(MeasureMtus(end));
    if queued.is_err() {
        // The queue is full, or the probe port is not open yet.
        return StatusCode::SERVICE_UNAVAILABLE;
    }
    match timeout(MEASUREMENT_TIMEOUT, ended).await {
        // The prober signals completion by dropping the sender.
        Ok(_dropped) => StatusCode::NO_CONTENT,
        Err(_elapsed) => StatusCode::ACCEPTED,
    }
}
