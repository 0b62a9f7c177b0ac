//! Services without kube-proxy: translates their addresses to those of their endpoints, in one nftables table.
//!
//! ```text
//! store, Nodes ──▶ inputs ──▶ Compiler ──▶ writer ──▶ sets, rules ──▶ kernel
//!                 environment      │           └──▶ stale UDP flows and affinities
//!                                  └──▶ health, health_rules, conflicts
//! ```
//!
//! `event_loop` and `health` each have their own thread. The compiler is the crate `services`.
//!
//! For diagnosis, `routes` serves `listing` and `names`, `statistics` has the figures, and `installed` reads the kernel's table.

mod conflicts;
mod conntrack_limits;
mod environment;
mod event_loop;
mod health;
mod health_rules;
mod inputs;
mod installed;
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

use axum::Router;
use netlink::nft::Table;
use node_api::config::Config;
use node_api::status::{About, ServicesState, Status, Warning};
use node_api::{Problem, Severity, state_files};
use node_host::tables::SERVICES_TABLE;
use tokio::sync::{oneshot, watch};
use tracing::warn;

use self::conflicts::Conflicts;
use self::inputs::Inputs;
pub use self::installed::{Choice, InstalledTable, Origin, Treatment};
pub use self::names::stored_service_names;
use self::outputs::{BlockedPorts, Progress};
pub use self::settings::service_settings;
use self::statistics::Statistics;
use crate::core::conditions::{Conditions, Impact};
use crate::core::produces;
use crate::core::{Cleanup, Context, Error, Feature, Metrics, State};
use crate::kube;
use crate::nft::delete_table;

/// The subject of this feature's warnings.
const ABOUT: About = About::new("services");

produces!(Services: BlockedPorts, Progress, Statistics, outputs::HealthAnswers, outputs::SharedCompiler);

/// The entry point.
#[derive(Debug)]
pub struct Services;

impl Feature for Services {
    fn start(&self, context: &mut Context) -> Result<(), Error> {
        let (config, state) = (context.config.clone(), context.state.clone());
        let opens_health_ports = config.services && config.forward_rules;
        if !opens_health_ports && let Err(error) = health_rules::remove() {
            warn!(%error, "cannot remove the health check ports from the iptables chain INPUT");
        }
        if !config.services {
            delete_table(SERVICES_TABLE).map_err(Problem::from)?;
            kube::forget(
                &config,
                &[
                    state_files::PROXY,
                    state_files::PROXY_OWNERS,
                    state_files::SERVICE_CIDRS,
                ],
            );
            return Ok(());
        }
        state.output().send_replace(Progress {
            is_enabled: true,
            ..Progress::default()
        });
        context.track::<Progress>();
        context.track::<BlockedPorts>();
        let (sender, inputs) = oneshot::channel();
        let (notices_out, notices) = watch::channel(Default::default());
        let conflicts = Conflicts::new(&config, &state, notices_out);
        context.spawn_thread(
            "services",
            event_loop::start(&config, &state, conflicts, inputs)?,
        )?;
        // Any host can keep these ports busy.
        context.spawn_thread("health-checks", health::run(state.clone()))?;
        if opens_health_ports {
            context.spawn_thread(
                "health-rules",
                health_rules::start(&state).map_err(Problem::from)?,
            )?;
        }
        context.spawn(async move {
            let client = kube::client(&state, &config).await?;
            // The thread ends only with the daemon.
            let _ = sender.send(Inputs::new(config, state, &client));
            match kube::notices::run(client, notices).await {}
        });
        Ok(())
    }

    fn tables(&self) -> &'static [Table] {
        &[SERVICES_TABLE]
    }

    fn conditions(&self, state: &State, conditions: &mut Conditions) {
        let progress = state.watch::<Progress>().borrow().clone();
        let is_waiting = progress.is_enabled && !progress.is_written;
        if is_waiting {
            conditions.wait(Impact::NoNewPods);
        }
        conditions.fail(Impact::NoNewPods, progress.write_problem);
        if is_waiting {
            conditions.fail(Impact::NoNewPods, progress.watch_problem);
        } else {
            conditions.warn(progress.watch_problem.map(|problem| {
                Warning::new(
                    ABOUT,
                    Severity::Error,
                    format!("changes of Services are not applied: {}", problem.cause),
                    problem
                        .remedy
                        .unwrap_or_else(|| "check the API server".into()),
                )
            }));
        }
        conditions.warn(state.watch::<BlockedPorts>().borrow().warning());
    }

    fn status(&self, state: &State, status: &mut Status) {
        let progress = state.watch::<Progress>().borrow().clone();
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
