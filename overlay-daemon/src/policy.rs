//! NetworkPolicy and ClusterNetworkPolicy: watches policies, namespaces and pods on the API server,
//! and enforces the policies for this node's pods.
//!
//! ```text
//! kube/ ◀──▶ watch ◀── scope ◀──────┐
//!              │                    │ needed pods
//!              ▼                    │
//! routes ─▶ enforcer ─▶ event_loop (own thread) ─▶ inventory ─▶ writer ─▶ inet heddle_policy
//!              ▲
//!   topology, notifier ◀──▶ peers
//! ```
//!
//! The crate `policy` compiles the objects to rules. This module writes them to the kernel, in one
//! transaction for each batch of changes. [`answers`] adds the addresses of domain names.
//!
//! # Terms
//! - *admitted* pod: one whose addresses the daemon has accepted from the plugin
//! - *others*: pods outside Kubernetes
//! - *static pod*: one that kubelet runs from a file. The API server knows only its *mirror pod*,
//!   which has the labels, and can be missing at any time.
//! - *scope*: whether we watch only this node's pods or all pods in the cluster
//! - *answer store*: the DNS answers of the local pods. Its *grants* are the set elements that let
//!   a pod reach an address which it has resolved.
//! - *sighting*: a connection as reported by the kernel

mod admission;
mod admitted;
mod answers;
mod enforcer;
mod event_loop;
mod explainer;
mod explanation;
mod host;
mod input;
mod inventory;
mod link_scope;
mod new_pod;
mod notices;
mod notifier;
mod objects;
mod ports;
mod progress;
mod remote_pods;
mod report;
mod routes;
mod scope;
pub mod selection;
mod shared;
mod static_pods;
mod store;
mod table;
mod topology;
mod watch;
mod writer;

use std::fmt::Display;
use std::sync::Arc;

use async_util::ticks;
use axum::Router;
use netlink::nft::Table;
use node_api::Problem;
use node_api::config::Config;
use node_api::status::About;
use node_api::status::{PolicyState, Status};
use node_host::tables::{DOMAINS_TABLE, POLICY_TABLE};
use tokio::sync::mpsc;

use self::answers::Answers;
use self::answers::learner::Learner;
use self::enforcer::Enforcer;
use self::event_loop::{EventLoop, MAINTENANCE_INTERVAL};
pub use self::explainer::Explainer;
pub use self::explanation::{Explanation, Owner};
use self::host::KernelHost;
use self::input::PolicyInput;
pub use self::new_pod::NewPod;
use self::ports::BridgePorts;
use self::scope::ScopeSelector;
use crate::core::conditions::Conditions;
use crate::core::events::{self, EventDetails};
use crate::core::produces;
use crate::core::{Cleanup, Context, Error, Feature, Metrics, State};
use crate::enforcement::{ConnectionEnforcer, SharedAnswerStore};
use crate::fast_path::SharedFlowTable;
use crate::kube;
use crate::membership::OwnNode;
use crate::nft::{self, KernelTable};
use crate::peers::{Channel, Sockets};

/// The subject of this feature's warnings.
const ABOUT: About = About::new("policy");

produces!(Policy: Option<Enforcer>, Option<PolicyState>, notices::PolicyNotices, SharedAnswerStore);
produces!(Policy: selection::SelectedPods, selection::WaitingPod);

/// The capacity of the notifier's send and receive queues. If one overflows, peers learn the
/// addresses from a retransmission or from the API server.
const MAX_QUEUED_NOTIFICATIONS: usize = 256;

#[derive(Debug)]
pub struct Policy;

impl Feature for Policy {
    fn start(&self, context: &mut Context) -> Result<(), Error> {
        if !context.config.network_policy {
            for table in self.tables() {
                nft::delete_table(*table).map_err(cannot_start)?;
            }
            return Ok(());
        }
        let config = context.config.clone();
        let state = context.state.clone();
        let (inputs, receiver) = mpsc::unbounded_channel();
        let (new_pods, admitted_pods) = mpsc::channel(MAX_QUEUED_NOTIFICATIONS);
        let enforcer = Enforcer {
            inputs,
            state: state.watch(),
            new_pods,
            has_egress: config.has_egress(),
        };
        state.output().send_replace(Some(enforcer.clone()));
        context.track::<Option<PolicyState>>();

        let (event_loop, learner) = open_event_loop(&config, &state, &enforcer)?;
        let scopes = ScopeSelector::new(event_loop.needed_scope());
        context.spawn_thread("policy", async move {
            event_loop
                .run(receiver, ticks::every(MAINTENANCE_INTERVAL))
                .await
        })?;
        // The process does not wait long for the policy thread, so the held DNS answers are
        // released here.
        context.at_exit(async {
            // The task fails only if it panics, and the panic is already printed.
            let _ = tokio::task::spawn_blocking(nft::HeldPackets::stop).await;
        });
        start_notifier(context, &enforcer, admitted_pods)?;
        context.spawn_endless(topology::run(
            enforcer.clone(),
            state.watch(),
            state.watch(),
        ));
        context.spawn(async move {
            let client = kube::client(&state, &config).await?;
            tokio::select! {
                never = watch::run(&client, &config, &enforcer, scopes) => match never {},
                never = learner.resolvers.discover(&client, state.watch()) => match never {},
                never = notices::run(&client, state.watch()) => match never {},
            }
        });
        Ok(())
    }

    fn tables(&self) -> &'static [Table] {
        &[POLICY_TABLE, DOMAINS_TABLE]
    }

    fn conditions(&self, state: &State, conditions: &mut Conditions) {
        report::conditions(state, conditions);
    }

    fn status(&self, state: &State, status: &mut Status) {
        status.network_policy = state.watch::<Option<PolicyState>>().borrow().clone();
    }

    fn events(&self, old: &Status, new: &Status) -> Vec<EventDetails> {
        events::of_warnings(old, new, &ABOUT, "policies")
    }

    fn metrics(&self, _: &State, status: &Status, metrics: &mut Metrics) {
        if let Some(state) = &status.network_policy {
            let help = "Number of pods that a NetworkPolicy isolates";
            metrics.gauge("policy_isolated_pods", help, state.isolated_pods);
        }
    }

    fn routes(&self) -> Router<State> {
        routes::router()
    }

    fn cleanup(&self, _: &Config, cleanup: &mut Cleanup) {
        for table in self.tables() {
            cleanup.record(
                format!("nftables table inet {}", table.name),
                nft::delete_table(*table),
            );
        }
    }
}

/// Creates the event loop and the DNS answer learner. Their sockets are opened in the caller's
/// network namespace.
fn open_event_loop(
    config: &Config,
    state: &State,
    enforcer: &Enforcer,
) -> Result<(EventLoop<KernelTable, KernelHost>, Arc<Learner>), Problem> {
    let monitor = state.shared::<nft::Monitor>();
    let on_dump = enforcer.clone();
    let manage = |table| {
        let on_drift = enforcer.clone();
        monitor
            .manage(table, move || on_drift.send(PolicyInput::Drift))
            .map_err(cannot_start)
    };
    let table = manage(POLICY_TABLE)?;
    let learner = Arc::new(Learner::new(
        config,
        state,
        monitor.share(&table).map_err(cannot_start)?,
        enforcer.clone(),
    ));
    let report = move |connections| on_dump.send(PolicyInput::UdpConnections(connections));
    let paths = state.shared::<SharedFlowTable>();
    let host = KernelHost {
        connections: ConnectionEnforcer::start(paths, state.shared(), report)
            .map_err(cannot_start)?,
        answers: Answers::new(
            config,
            Arc::clone(&learner),
            manage(DOMAINS_TABLE)?,
            state.shared(),
        ),
        ports: BridgePorts::new(config),
    };
    let event_loop = EventLoop::new(config, state, table, host, enforcer.new_pods.clone());
    Ok((event_loop, learner))
}

/// Starts the tasks that exchange the addresses of new pods with the peers. Without a key, this
/// node only receives notifications.
fn start_notifier(
    context: &mut Context,
    enforcer: &Enforcer,
    new_pods: mpsc::Receiver<NewPod>,
) -> Result<(), Problem> {
    let state = context.state.clone();
    let inbox = state
        .shared::<Channel>()
        .register_signed(MAX_QUEUED_NOTIFICATIONS);
    context.spawn_endless(notifier::receive(inbox, enforcer.clone()));
    if let Some(key) = state.shared::<OwnNode>().key.borrow().clone() {
        let port = context.config.probe_port;
        let sockets = Sockets::for_bursts().map_err(cannot_start)?;
        context.spawn_endless(notifier::send(key, new_pods, sockets, port, state.watch()));
    }
    Ok(())
}

fn cannot_start(error: impl Display) -> Problem {
    Problem::new("NetworkPolicy", format!("cannot start: {error}"))
}
