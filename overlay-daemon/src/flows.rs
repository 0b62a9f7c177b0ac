//! Flows: records this node's refused connections and, with `flow_history`, its allowed ones. The
//! types are in the `flows` crate.
//!
//! ```text
//!                  policy/, containers, nodes     service_names
//!                              ▼                        ▼
//! kernel ─▶ recorder (own thread) ─▶ naming ─────────▶ records ─▶ routes
//!                                                       ▲▼
//!                                                      stored
//! ```
//!
//! - A *sighting* is a number of connections or refused packets with the same addresses, port and
//!   outcome, as the kernel reports them. Adding names turns it into a flow.
//! - An *answer* is the SYN-ACK with which a server accepts a TCP connection.
//! - An *explanation* comes from the policy thread. It says which pods had a sighting's addresses
//!   and which policies decided the verdict.
//! - A *tenancy* is the period during which a pod holds an address.
//! - A *gap* is a period without records.
//! - A *departure* is a node that has left the cluster, so its flows are missing from listings.
//! - A *newcomer* is a node that has just joined or changed. The guards drop its packets until they
//!   learn its addresses, and these drops are not recorded.

mod cluster;
mod cluster_facts;
mod containers;
mod kernel;
mod naming;
mod nodes;
mod open;
mod page;
mod recorder;
mod records;
mod routes;
mod service_names;
mod stored;
mod turnover;

use axum::Router;
use netlink::nft::Table;
use node_api::config::{Config, MembershipKind};
use node_api::status::About;
use node_api::status::Status;

#[cfg(any(test, feature = "fuzzing"))]
pub use self::cluster::fuzzing::flow_report;
use self::recorder::{Recorder, SightingInbox};
use self::records::{FlowRecords, SharedRecords};
use self::service_names::ServiceNames;
use self::stored::HistoryFile;
use crate::core::conditions::Conditions;
use crate::core::events::{self, EventDetails};
use crate::core::produces;
use crate::core::{Cleanup, Context, Error, Feature, Metrics, State};

const ABOUT: About = About::new("flows");

produces!(Flows: SharedRecords);

#[derive(Debug)]
pub struct Flows;

impl Feature for Flows {
    fn start(&self, context: &mut Context) -> Result<(), Error> {
        let config = context.config.clone();
        let state = context.state.clone();
        start_records(context);
        cluster::start(context);
        page::start(context);
        context.spawn_endless(turnover::run(state.clone()));
        let inbox = SightingInbox::default();
        let services = ServiceNames::default();
        let recorder = Recorder::new(&config, &state, inbox.clone(), services.clone());
        kernel::start(context, move |batch| inbox.push(batch))?;
        context.spawn_thread("flows", recorder.run())?;
        if config.membership == MembershipKind::Kubernetes {
            context.spawn(services.run(config, state));
        }
        Ok(())
    }

    fn tables(&self) -> &'static [Table] {
        &[kernel::FLOWS_TABLE]
    }

    fn conditions(&self, state: &State, conditions: &mut Conditions) {
        kernel::conditions(state, conditions);
    }

    fn events(&self, old: &Status, new: &Status) -> Vec<EventDetails> {
        events::of_warnings(old, new, &ABOUT, "flows")
    }

    fn metrics(&self, state: &State, _: &Status, metrics: &mut Metrics) {
        let shared = state.shared::<SharedRecords>();
        let records = shared.lock();
        let coverage = records.coverage();
        let help = "Number of flows in the history";
        metrics.gauge("flows", help, records.history.count());
        let help = "Recorded connections and refused packets, by verdict";
        let counts = [("allowed", records.allowed), ("refused", records.refused)];
        metrics.counters("flow_connections", help, "verdict", counts);
        let help = "Packets, connections and flows that are missing from the history, by cause";
        let counts = [
            ("suppressed", coverage.suppressed),
            ("lost", coverage.lost),
            ("evicted", coverage.evicted),
        ];
        metrics.counters("flow_omissions", help, "cause", counts);
    }

    fn routes(&self) -> Router<State> {
        routes::router()
            .merge(cluster::router())
            .merge(page::router())
            .merge(cluster_facts::router())
    }

    fn cleanup(&self, _: &Config, cleanup: &mut Cleanup) {
        kernel::cleanup(cleanup);
    }
}

/// Creates the records. With `flow_history`, loads the saved ones and keeps the file up to date;
/// otherwise nothing about connections is left on disk.
fn start_records(context: &mut Context) {
    let records = context.state.shared::<SharedRecords>();
    *records.lock() = FlowRecords::new(&context.config);
    let file = HistoryFile::new(&context.config, records);
    if !context.config.flow_history {
        file.remove();
        return;
    }
    file.load();
    context.spawn_endless(file.clone().keep_current());
    context.at_exit(async move { file.write().await });
}
