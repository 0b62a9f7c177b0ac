//! The DNS server for containers. It listens on the gateway addresses and runs on its own thread.
//!
//! - `event_loop`, `host`, `sockets`, `redirect`: make the server reachable on port 53 of the
//!   gateway addresses
//! - `resolved`, `idle_link`: let the host resolve container names through the server
//! - `store`, `keeper`: keep the sockets open between daemons, so a restart only delays responses
//! - `server`, `stream`, `limit`, `counters`: accept, limit and count client queries
//! - `resolver`, `message`, `zone`, `host_files`, `forward`: produce the response to a query
//!
//! # Terms
//! In addition to the terms of [`crate::names`]:
//! - The *redirection* is the DNAT from port 53 of the gateway addresses to the server's port.
//! - Sockets are *stored* with systemd or with a helper process, so that queries wait in them while
//!   the daemon restarts.
//! - Heddle's Docker driver *marks* the queries that a container sends to Docker's resolver by
//!   setting a reserved flag bit. When Docker forwards them, possibly from a host address, the mark
//!   gets them redirected to this server. A second bit, the *repeat mark*, asks for SERVFAIL, which
//!   causes the query to be resent from the container's own address.
//! - A *viewer* is the client of a query. It sees only the names in its own networks.
//! - An *apex* is the name of a zone itself.

mod counters;
mod event_loop;
mod forward;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod host;
mod host_files;
mod idle_link;
mod keeper;
mod limit;
mod message;
mod node_names;
mod redirect;
mod resolved;
mod resolver;
mod server;
mod sockets;
mod store;
mod stream;
#[cfg(test)]
mod tests;
mod zone;

use std::env;
use std::sync::Arc;

use netlink::nft::Table;
use node_api::config::Config;
use node_api::status::{About, Status, Warning};
use node_api::{Problem, Severity};
use rand::SeedableRng;
use rand::rngs::{StdRng, SysRng};
use tokio::sync::{Mutex, oneshot};
use tracing::debug;

use self::counters::QueryCounters;
use self::event_loop::{EventLoop, ServerFailure};
use self::host::LinuxHost;
pub use self::idle_link::remove as remove_idle_dns_link;
use self::keeper::Keeper;
pub use self::keeper::keep_sockets;
use self::resolved::ResolvedRegistration;
use self::resolver::Resolver;
use self::server::Server;
use self::store::SocketStore;
use crate::core::conditions::Conditions;
use crate::core::produces;
use crate::core::{Cleanup, Context, Error, Feature, Metrics, State};

produces!(Dns: QueryCounters, ServerFailure);

#[derive(Debug)]
pub struct Dns;

impl Feature for Dns {
    fn start(&self, context: &mut Context) -> Result<(), Error> {
        let config = context.config.clone();
        let state = context.state.clone();
        // Open the store even if `names` is off, so that a previous daemon's sockets get closed.
        let (mut store, listeners) = SocketStore::open(config.run_dir.clone());
        if !config.names {
            if let Err(error) = withdraw(&config) {
                debug!(%error, "cannot delete the nftables table or the link for DNS");
            }
            if !listeners.is_empty() {
                store.replace(&[]);
            }
            return Ok(());
        }
        let random = StdRng::try_from_rng(&mut SysRng)
            .map_err(|error| Problem::new("random numbers", error))?;
        let resolver = Resolver::new(&config, &state, random);
        let registration = ResolvedRegistration {
            bridge: config.bridge.clone(),
            zones: resolver.zones(),
        };
        let server = Arc::new(Server::new(&config, &state, resolver));
        let guard = state.exit_guard();
        let host = LinuxHost {
            cluster_cidrs: config.cluster_cidrs.clone(),
            monitor: state.shared(),
            server,
            registration,
            store: Mutex::new(store),
        };
        let event_loop = EventLoop {
            state,
            host,
            port: config.names_port,
            listeners,
        };
        context.track::<ServerFailure>();
        // The next daemon may be of a release that would never remove the link.
        let executable = env::current_exe().ok();
        context.at_exit(async move {
            if env::current_exe().ok() != executable
                && let Err(error) = idle_link::remove()
            {
                debug!(%error, "cannot delete the link for systemd-resolved");
            }
        });
        // A query received before the daemon handles SIGTERM could be lost. The thread therefore
        // waits for a signal from a task, since tasks only run once all features have started. The
        // channel fails only if the daemon is already exiting.
        let (started, start) = oneshot::channel();
        context.spawn(async move {
            let _ = started.send(());
            Ok(())
        });
        context.spawn_thread("dns", async move {
            let _ = start.await;
            event_loop.run(guard).await
        })?;
        Ok(())
    }

    fn tables(&self) -> &'static [Table] {
        &[redirect::TABLE]
    }

    fn conditions(&self, state: &State, conditions: &mut Conditions) {
        let failure = state.watch::<ServerFailure>().borrow().0.clone();
        conditions.warn(failure.map(failure_warning));
    }

    fn metrics(&self, state: &State, _: &Status, metrics: &mut Metrics) {
        let counters = state.shared::<QueryCounters>();
        metrics.counters(
            "dns_queries",
            "Number of DNS queries of containers and nodes",
            "result",
            counters.values(),
        );
    }

    fn cleanup(&self, config: &Config, cleanup: &mut Cleanup) {
        cleanup.record("nftables table inet heddle_dns", withdraw(config));
        // Connecting fails if no keeper is running, e.g. under systemd. If we miss a keeper, it
        // exits on its own.
        let Ok(keeper) = Keeper::connect(&config.run_dir) else {
            return;
        };
        let existed = match keeper.dismiss() {
            Ok(()) => Ok(true),
            Err(error) => {
                let cause = format!("cannot end the process: {error}");
                Err(Problem::new("heddle keep-sockets", cause))
            }
        };
        cleanup.record("process heddle keep-sockets", existed);
    }
}

fn failure_warning(problem: Problem) -> Warning {
    let text = format!(
        "containers cannot resolve names: {}: {}",
        problem.subject, problem.cause
    );
    let remedy = problem
        .remedy
        .unwrap_or_else(|| "correct that; the daemon tries again every second".into());
    Warning::new(About::PORTS, Severity::Error, text, remedy)
}

/// Stops directing queries to the server. Returns whether its nftables table existed.
fn withdraw(config: &Config) -> netlink::Result<bool> {
    let existed = redirect::remove(&config.cluster_cidrs)?;
    if existed {
        resolved::revert(&config.bridge);
    }
    idle_link::remove()?;
    Ok(existed)
}
