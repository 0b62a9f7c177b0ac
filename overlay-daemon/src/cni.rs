//! The daemon's interface to this node's CNI plugins. It writes the conflist and the STATUS
//! response, and keeps track of the plugins' leases, rules and calls.

mod bridge;
mod cleanup;
pub mod conflist;
mod foreign_plugins;
mod leftovers;
mod obstacles;
pub(crate) mod plugin_calls;
mod plugin_rules;
mod status_file;
mod writer;

use std::collections::BTreeMap;
use std::net::IpAddr;

use axum::routing::get;
use axum::{Json, Router, extract};
use netlink::nft::Table;
use node_api::Problem;
use node_api::config::{Config, MembershipKind};
use node_api::status::Status;
use node_host::leases::leases;
use node_host::pod_network::PodNetwork;
use node_host::{runtime, source_check};
use tracing::debug;

use self::obstacles::Obstacles;
use self::plugin_calls::CallDurations;
pub use self::plugin_rules::PluginRules;
use self::status_file::StatusFile;
use self::writer::ConflistState;
use crate::core::conditions::{Conditions, Impact};
use crate::core::produces;
use crate::core::{Cleanup, Context, Error, Feature, Metrics, State};

produces!(Cni: ConflistState, CallDurations, Obstacles, PluginRules, PodNetwork, crate::system::pod_links::PluginChain);

#[derive(Debug)]
pub struct Cni;

impl Feature for Cni {
    fn start(&self, context: &mut Context) -> Result<(), Error> {
        let config = context.config.clone();
        let state = context.state.clone();
        context.track::<ConflistState>();
        context.track::<Obstacles>();
        context.track::<PluginRules>();
        plugin_rules::start(&config, &state)?;
        context.spawn_endless(writer::run(config.clone(), state.clone()));
        if config.membership == MembershipKind::Kubernetes {
            context.spawn_endless(plugin_rules::follow_ipvs());
        }
        obstacles::start(context)?;
        context.spawn_endless(plugin_calls::run(config, state.shared()));
        Ok(())
    }

    /// The source check's table. The plugins use the same table name in every family.
    fn tables(&self) -> &'static [Table] {
        &[source_check::TABLE]
    }

    fn conditions(&self, state: &State, conditions: &mut Conditions) {
        let conflist = state.watch::<ConflistState>().borrow().clone();
        if !conflist.is_determined {
            conditions.wait(Impact::NoAddresses);
        }
        conditions.fail(Impact::NoAddresses, conflist.path.err());
        let obstacles = state.watch::<Obstacles>().borrow().clone();
        if obstacles.is_pending {
            conditions.wait(Impact::NoNewPods);
        }
        conditions.fail(Impact::NoNewPods, obstacles.problems);
        conditions.warn(obstacles.warnings);
        let rules = state.watch::<PluginRules>().borrow().clone();
        if rules.is_pending {
            conditions.wait(Impact::NoAddresses);
        }
        conditions.warn(rules.warnings());
    }

    fn status(&self, state: &State, status: &mut Status) {
        // `conditions` reports why there is no conflist.
        status.conflist = state.watch::<ConflistState>().borrow().path.clone().ok();
    }

    fn metrics(&self, state: &State, status: &Status, metrics: &mut Metrics) {
        match leases(state.network()) {
            Ok(leases) => {
                let ipv4 = leases
                    .iter()
                    .filter(|lease| lease.address.is_ipv4())
                    .count();
                let counts = [(["ipv4"], ipv4), (["ipv6"], leases.len() - ipv4)];
                let help = "Number of leased pod addresses by address family";
                metrics.gauges("leases", help, ["family"], counts);
            }
            // Reporting zero would wrongly suggest that all addresses are free.
            Err(problem) => debug!(%problem, "the number of leases is left out of the metrics"),
        }
        let help = "Number of pod addresses in the IPv4 subnet";
        metrics.gauge("leases_v4_limit", help, status.ipv4_capacity());
        let help = "Duration of plugin calls by plugin, command and result";
        metrics.add("cni_call_seconds", help, state.shared::<CallDurations>().0);
    }

    fn routes(&self) -> Router<State> {
        Router::new().route("/pods", get(pods))
    }

    fn check_cleanup(&self, config: &Config) -> Result<(), Problem> {
        cleanup::unused_bridge(config)?;
        Ok(())
    }

    fn cleanup(&self, config: &Config, cleanup: &mut Cleanup) {
        cleanup::remove_all(config, cleanup);
    }
}

/// Whether another daemon has already run since boot, in which case the kernel may have forwarded
/// pod traffic. Only valid while the features are starting.
pub(crate) fn has_restarted(config: &Config) -> bool {
    StatusFile::new(config).path().is_file()
}

/// Returns the addresses of this node's pods, by container id.
async fn pods(extract::State(state): extract::State<State>) -> Json<BTreeMap<String, Vec<IpAddr>>> {
    let mut pods: BTreeMap<_, Vec<_>> = BTreeMap::new();
    let leases = leases(state.network()).unwrap_or_else(|problem| {
        // An error response would keep the status page from showing anything else. `heddle pods`
        // reports the problem.
        debug!(%problem, "the status page gets no pods");
        Vec::new()
    });
    let cached = runtime::local().attachments(state.network());
    for lease in leases {
        let Some(owner) = lease.owner else {
            continue;
        };
        let conf = cached.iter().find(|conf| conf.attachment == owner.0);
        if conf.is_none_or(|conf| runtime::is_configured(conf, lease.address)) {
            let addresses = pods.entry(owner.0.container_id).or_default();
            addresses.push(lease.address);
        }
    }
    Json(pods)
}
