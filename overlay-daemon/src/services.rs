//! Services without kube-proxy: translates Service addresses to endpoint addresses in a single
//! nftables table.
//!
//! ```text
//! store, Nodes ──▶ inputs ──▶ Compiler ──▶ writer ──▶ sets, rules ──▶ kernel
//!                 environment      │           └──▶ stale UDP flows and affinities
//!                                  └──▶ health, health_rules, conflicts
//! ```
//!
//! `event_loop` and `health` each have their own thread. The compiler is the crate `services`. The
//! loop reaches the kernel only through its managed table and the trait in `kernel`.
//!
//! For diagnostics, `routes` serves `listing` and `names`, `statistics` keeps the counts, and
//! `installed` reads the table back from the kernel.
//!
//! # Terms
//! - *frontend*: an address, a protocol and a port at which a Service is served; *contested* if
//!   several Services claim it. Its *route* has its endpoints, in numbered *slots*.
//!   [`services::Element`] describes the sets that express a route.
//! - *serving* endpoint: one that still answers, and may keep its flows
//! - *affinity*: a map element that pins a frontend's client to an endpoint. Only the table's rules
//!   add these elements.
//! - *stale* flow or affinity: one that points to an endpoint its frontend no longer has
//! - *layout*: what the rules depend on, as opposed to the elements of the sets
//! - *review*: the step that saves the owners of contested frontends and reports problems to
//!   Kubernetes

mod conflicts;
mod conntrack_limits;
mod environment;
mod event_loop;
#[cfg(test)]
mod fake;
mod health;
mod health_rules;
mod inputs;
mod installed;
mod kernel;
mod listing;
mod names;
mod outputs;
mod routes;
mod rules;
mod sets;
mod settings;
mod stale;
mod statistics;
mod writer;

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;

use axum::Router;
use netlink::nft::Table;
use node_api::config::Config;
use node_api::status::{About, ServicesState, Status, Warning};
use node_api::{Problem, Severity, state_files};
use node_host::tables::SERVICES_TABLE;
use tokio::sync::{Notify, oneshot, watch};
use tracing::warn;

use self::conflicts::Conflicts;
use self::event_loop::ServiceLoop;
use self::inputs::ClusterInputs;
pub use self::installed::{ClientOrigin, EndpointChoice, InstalledTable, Treatment};
use self::kernel::NetlinkKernel;
pub use self::names::stored_service_names;
use self::outputs::{BlockedPorts, TableProgress};
pub use self::settings::service_settings;
use self::statistics::Statistics;
use crate::core::conditions::{Conditions, Impact};
use crate::core::produces;
use crate::core::{Cleanup, Context, Error, Feature, Metrics, State};
use crate::kube;
use crate::nft::{Monitor, delete_table};
use crate::system::addresses;

/// The subject of this feature's warnings.
const ABOUT: About = About::new("services");

produces!(Services: BlockedPorts, TableProgress, Statistics, outputs::HealthAnswers, outputs::SharedCompiler);

#[derive(Debug)]
pub struct Services;

impl Feature for Services {
    fn start(&self, context: &mut Context) -> Result<(), Error> {
        let config = context.config.clone();
        let state = context.state.clone();
        let opens_health_ports = config.services && config.forward_rules;
        if !opens_health_ports {
            remove_health_rules();
        }
        if !config.services {
            delete_table(SERVICES_TABLE).map_err(Problem::from)?;
            kube::forget(
                &config,
                &[state_files::PROXY_OWNERS, state_files::SERVICE_CIDRS],
            );
            return Ok(());
        }
        state.output().send_replace(TableProgress {
            is_enabled: true,
            ..TableProgress::default()
        });
        context.track::<TableProgress>();
        context.track::<BlockedPorts>();

        // The inputs need an API client, which only a task can create, so they are sent to the
        // loop's thread later.
        let (inputs_sender, inputs) = oneshot::channel();
        let (notices_sender, notices) = watch::channel(Default::default());
        let conflicts = Conflicts::new(&config, &state, notices_sender);
        context.spawn_thread(
            "services",
            prepare_loop(&config, &state, conflicts, inputs)?,
        )?;
        // Any host can keep the health ports busy, so they get a thread of their own.
        context.spawn_thread("health-checks", health::run(state.clone()))?;
        if opens_health_ports {
            let task = health_rules::start(&state).map_err(Problem::from)?;
            context.spawn_thread("health-rules", task)?;
        }
        // The watches run on the thread shared by all features.
        context.spawn(async move {
            let client = kube::client(&state, &config).await?;
            let (addresses_sender, host_addresses) = watch::channel(Vec::new());
            tokio::spawn(addresses::run(addresses_sender));
            let inputs = ClusterInputs::new(config, &state, &client, host_addresses);
            // Sending fails only if the loop's thread has exited, which also stops the daemon.
            let _ = inputs_sender.send(inputs);
            match kube::notices::run(client, notices).await {}
        });
        Ok(())
    }

    fn tables(&self) -> &'static [Table] {
        &[SERVICES_TABLE]
    }

    fn conditions(&self, state: &State, conditions: &mut Conditions) {
        let progress = state.watch::<TableProgress>().borrow().clone();
        let is_waiting = progress.is_enabled && !progress.is_written;
        if is_waiting {
            conditions.wait(Impact::NoNewPods);
        }
        conditions.fail(Impact::NoNewPods, progress.write_problem);
        if is_waiting {
            conditions.fail(Impact::NoNewPods, progress.watch_problem);
        } else {
            // The table has the last known Services, so the node stays ready.
            conditions.warn(progress.watch_problem.map(outdated_warning));
        }
        conditions.warn(state.watch::<BlockedPorts>().borrow().warning());
    }

    fn status(&self, state: &State, status: &mut Status) {
        let progress = state.watch::<TableProgress>().borrow().clone();
        status.services = progress.is_enabled.then(|| ServicesState {
            in_force: progress.is_written && progress.write_problem.is_none(),
            ..state.watch::<Statistics>().borrow().counts.clone()
        });
    }

    fn metrics(&self, state: &State, status: &Status, metrics: &mut Metrics) {
        if status.services.is_some() {
            state.watch::<Statistics>().borrow().add_metrics(metrics);
        }
    }

    fn routes(&self) -> Router<State> {
        routes::router()
    }

    fn cleanup(&self, _: &Config, cleanup: &mut Cleanup) {
        cleanup.record(
            format!("nftables table inet {}", SERVICES_TABLE.name),
            delete_table(SERVICES_TABLE),
        );
        cleanup.record("rules in the iptables chain INPUT", health_rules::remove());
    }
}

/// Opens the loop's sockets and returns the task for its thread. The task starts work once it
/// receives its inputs.
fn prepare_loop(
    config: &Config,
    state: &State,
    conflicts: Conflicts,
    inputs: oneshot::Receiver<ClusterInputs>,
) -> Result<impl Future<Output = Infallible> + use<>, Problem> {
    let drift = Arc::new(Notify::new());
    let notifier = Arc::clone(&drift);
    let table = state
        .shared::<Monitor>()
        .manage(SERVICES_TABLE, move || notifier.notify_one())?;
    let kernel = NetlinkKernel::new(config)?;
    let service_loop = ServiceLoop::new(config, state, conflicts, table, drift, kernel);
    Ok(async move {
        match inputs.await {
            Ok(inputs) => service_loop.run(inputs).await,
            // The sender failed to create the client, and that error stops the daemon.
            Err(_) => pending().await,
        }
    })
}

/// Removes a previous daemon's rules for the health check ports, logging any failure.
fn remove_health_rules() {
    if let Err(error) = health_rules::remove() {
        warn!(%error, "cannot remove the health check ports from the iptables chain INPUT");
    }
}

fn outdated_warning(problem: Problem) -> Warning {
    let text = format!("changes to Services are not applied: {}", problem.cause);
    let remedy = problem.remedy.as_deref().unwrap_or("check the API server");
    Warning::new(ABOUT, Severity::Error, text, remedy)
}
