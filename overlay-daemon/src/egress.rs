//! Fixed egress addresses: pods selected by an annotated LoadBalancer Service use the Service's
//! address as the source of their outbound connections.
//!
//! ```text
//! API server ──▶ watch ──▶ selectors ──▶ policy/ ──▶ selected pods, waiting plugins
//!                  └──────────────▶ event_loop ◀──────────┘
//!         load_balancer/: Lans ───────┘  ├──▶ table: marks, checks and translates (`rules`)
//!                                        ├──▶ routes: lead marked packets to the holder
//!                                        ├──▶ connections: ends those with another source
//!                                        │      └──▶ late_replies: drops their replies
//!                                        └──▶ report: Events, status
//! ```
//!
//! Other nodes use the egress address itself as their next hop. ARP or NDP thus finds its holder,
//! and traffic follows the announcements of `load_balancer/`. The `egress` crate defines the terms.
//!
//! The nftables table alone is enough to stop a pod from using another source: it drops any packet
//! that is neither about to get the egress address nor headed for its holder. A missing or
//! overridden route can only cause packet loss.
//!
//! The loop reaches the kernel only through its managed table and the trait in `kernel`.

mod connections;
mod encrypted_peers;
mod event_loop;
mod exempt_destinations;
mod kernel;
mod late_replies;
mod report;
mod routes;
mod rules;
mod table;
mod watch;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use netlink::nft::Table;
use node_api::config::Config;
use node_api::status::{About, Status};
use node_api::{Problem, state_files};
use tokio::sync::Notify;
use tokio::time::sleep;
use tracing::warn;

use self::event_loop::EgressLoop;
use self::exempt_destinations::ExemptDestinations;
use self::kernel::NetlinkKernel;
pub use self::report::EgressReport;
pub use self::routes::gateway_link;
pub use self::table::TABLE as EGRESS_TABLE;
pub use self::table::installed_handling;
use crate::core::conditions::Conditions;
use crate::core::events::{self, EventDetails};
use crate::core::{Cleanup, Context, Error, Feature, Metrics, State, produces};
use crate::kube;
use crate::nft::{self, KernelTable, ManagedTable};

/// The subject of this feature's warnings.
const ABOUT: About = About::new("egress");
/// The subject of this feature's problems.
const SUBJECT: &str = "egress addresses";

produces!(EgressFeature: EgressReport, watch::AnnotatedServices);

#[derive(Debug)]
pub struct EgressFeature;

impl Feature for EgressFeature {
    fn start(&self, context: &mut Context) -> Result<(), Error> {
        let config = context.config.clone();
        let state = context.state.clone();
        if !config.has_egress() {
            // The journal would be stale by the time the feature is enabled again.
            kube::forget(&config, &[state_files::EGRESS_SERVICES]);
            if let Err(error) = remove(&config) {
                warn!(%error, "cannot remove the rules and routes of egress addresses");
            }
            if late_replies::has_table() {
                context.spawn(async {
                    sleep(late_replies::LIFETIME).await;
                    late_replies::delete_table().await;
                    Ok(())
                });
            }
            return Ok(());
        }
        let event_loop = open_event_loop(&config, &state).map_err(Problem::from)?;
        context.track::<EgressReport>();
        context.spawn(async move {
            let client = kube::client(&state, &config).await?;
            tokio::select! {
                never = watch::run(&client, &config, &state) => match never {},
                never = report::send_events(&client, &state) => match never {},
            }
        });
        Ok(context.spawn_thread("egress", event_loop)?)
    }

    fn tables(&self) -> &'static [Table] {
        &[table::TABLE, late_replies::TABLE]
    }

    fn conditions(&self, state: &State, conditions: &mut Conditions) {
        report::conditions(state, conditions);
    }

    fn status(&self, state: &State, status: &mut Status) {
        status.egress = report::services(state);
    }

    fn metrics(&self, state: &State, _: &Status, metrics: &mut Metrics) {
        report::metrics(state, metrics);
    }

    fn events(&self, old: &Status, new: &Status) -> Vec<EventDetails> {
        events::of_warnings(old, new, &ABOUT, SUBJECT)
    }

    fn cleanup(&self, config: &Config, cleanup: &mut Cleanup) {
        cleanup.record(
            "routes of egress addresses, and nftables table inet heddle_egress",
            remove(config),
        );
        cleanup.record(
            "nftables table inet heddle_ended",
            nft::delete_table(late_replies::TABLE),
        );
    }
}

/// Opens the sockets in the caller's network namespace, and returns the egress thread's task.
fn open_event_loop(
    config: &Config,
    state: &State,
) -> netlink::Result<impl Future<Output = Infallible> + use<>> {
    let drift = Arc::new(Notify::new());
    let notify = Arc::clone(&drift);
    let table = state
        .shared::<nft::Monitor>()
        .manage(table::TABLE, move || notify.notify_one())?;
    let has_table = netlink::nft::Handle::new()?.has_table(table::TABLE)?;
    let handle = netlink::Handle::new()?;
    let monitor = netlink::Monitor::routes_and_rules()?;
    let event_loop = EgressLoop::new(config, state, table, drift, has_table);
    let config = config.clone();
    Ok(async move {
        let kernel = NetlinkKernel::start(config, handle, monitor);
        event_loop.run(kernel).await
    })
}

/// Deletes the table, routing rules and routes, and ends the connections that depended on them.
/// Returns whether any of these objects existed.
fn remove(config: &Config) -> netlink::Result<bool> {
    let mut table = KernelTable::unmonitored(table::TABLE)?;
    let pods = table::installed_pods(&mut table)?;
    let exempt = ExemptDestinations {
        nodes: table::installed_nodes(&mut netlink::nft::Handle::new()?)?,
        ..ExemptDestinations::new(config)
    };
    let had_table = table.delete()?;
    let had_routes = routes::write(&mut netlink::Handle::new()?, config, &BTreeMap::new())?;
    let released = pods.into_iter().map(|pod| (pod, None)).collect();
    connections::end_outdated(config, &released, &exempt)?;
    Ok(had_table || had_routes)
}
