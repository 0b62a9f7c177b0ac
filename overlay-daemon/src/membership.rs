//! Membership sources: each runs as a task and publishes the complete set of nodes after every
//! change.
//!
//! # Layout
//! - [`source`]: what a source receives and publishes
//! - [`static_file`]: a file that lists all nodes
//! - [`gossip`]: the gossip protocol between the nodes
//! - [`etcd`]: keys in an etcd cluster
//! - [`kubernetes`]: the Nodes of the Kubernetes API server
//! - [`sites`]: nodes behind NAT, and relays
//! - [`identity`], [`key`]: the stored name, addresses and key of this node
//! - [`cache`], [`own_record`], [`reachability`], [`request_counts`]: shared by several sources, or
//!   with other tasks
//!
//! # Terms
//! - A *range* is a cluster CIDR, and a *slot* the index of a node CIDR in it.
//! - A *clone* is a host with a copy of another node's state directory.
//! - With gossip, the *electors* are the nodes that grant slots by majority vote.
//! - A *site* is the set of nodes behind one NAT router. A node's *reach* says how other sites dial
//!   it: at its own addresses (`Local`), at a public address, or not at all (a *hidden* node).
//! - A *relay* is an elector that forwards the encrypted packets of two other nodes.
//! - *Transit addresses* exist only inside WireGuard tunnels. Each consists of a node's id and a
//!   *lane*, which selects the direct tunnel or one relay.

mod cache;
pub mod etcd;
pub mod gossip;
mod identity;
mod key;
pub mod kubernetes;
mod metrics;
mod own_record;
mod reachability;
mod request_counts;
pub mod sites;
pub mod source;
pub mod static_file;

use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Router, extract};
use node_api::Problem;
use node_api::config::MembershipKind;
use node_api::status::About;
use node_api::status::Status;
use tracing::warn;

pub use self::kubernetes::role::Role;
pub use self::request_counts::RequestCounts;
pub use self::source::{Command, Membership, NodeFacts, OwnNode, PeerLiveness, SourceInputs};
use crate::core::conditions::{Conditions, Impact};
use crate::core::produces;
use crate::core::{Context, Error, Feature, Metrics, State};

const ABOUT_KEYS: About = About::new("keys");
const ABOUT_GOSSIP: About = About::new("gossip");
const ABOUT_CLOCK: About = About::new("clock");
const ABOUT_ETCD: About = About::new("etcd");
const ABOUT_API: About = About::new("api");
/// Warnings about the effect of the node's key on NetworkPolicies.
const ABOUT_POLICY: About = About::new("policy");

produces!(MembershipFeature: Membership, NodeFacts, Role, OwnNode, Command, RequestCounts, source::AppliedGossip, ::gossip::Counters);

/// The entry point. Its input is the [`OwnNode`], its output the [`Membership`].
#[derive(Debug)]
pub struct MembershipFeature;

impl Feature for MembershipFeature {
    fn start(&self, context: &mut Context) -> Result<(), Error> {
        let config = context.config.clone();
        let state = context.state.clone();
        context.track::<Membership>();
        if config.membership != MembershipKind::Gossip {
            // Without a key the node still works, but cannot authenticate itself to its peers.
            let key = key::load(&config).inspect_err(|problem| {
                warn!("this node cannot authenticate itself to its peers: {problem}")
            });
            state.shared::<OwnNode>().key.send_replace(key.ok());
        }
        context.spawn_endless(identity::record(config.clone(), state.clone()));
        // Build the inputs inside the task: other features fill in the `OwnNode` as they start.
        context.spawn(async move { run(SourceInputs::new(config, state)).await });
        Ok(())
    }

    fn conditions(&self, state: &State, conditions: &mut Conditions) {
        let membership = state.watch::<Membership>();
        let membership = membership.borrow();
        if !membership.is_known {
            conditions.wait(Impact::NoTraffic);
        }
        conditions.fail(Impact::NoNewPods, membership.problems.iter().cloned());
        conditions.warn(membership.warnings.iter().cloned());
    }

    fn status(&self, state: &State, status: &mut Status) {
        let membership = state.watch::<Membership>();
        let membership = membership.borrow();
        status.notes.clone_from(&membership.notes);
        status.pod_cidrs.clone_from(&membership.own_cidrs);
    }

    fn metrics(&self, state: &State, _: &Status, metrics: &mut Metrics) {
        metrics::add(state, metrics);
    }

    fn routes(&self) -> Router<State> {
        gossip::api::routes()
            .route("/forget/{node}", post(forget))
            .route(
                "/ineffective-admission-policy",
                get(kubernetes::admission::ineffective_policy),
            )
    }
}

/// Runs the configured source until it fails. Closes the command queue if the source accepts no
/// commands.
pub async fn run(mut inputs: SourceInputs) -> Result<(), Problem> {
    match inputs.config.membership {
        MembershipKind::Static => {
            inputs.commands.close();
            identity::wait_for_listed_address(&inputs).await;
            static_file::run(inputs).await
        }
        MembershipKind::Gossip => gossip::run(inputs).await,
        MembershipKind::Etcd => etcd::run(inputs).await,
        MembershipKind::Kubernetes => {
            inputs.commands.close();
            kubernetes::run(inputs).await
        }
    }
}

/// Queues `heddle forget` for the source. Responds with 501 unless the source is gossip or etcd.
async fn forget(
    extract::State(state): extract::State<State>,
    extract::Path(node): extract::Path<String>,
) -> StatusCode {
    match state.queue().send(Command::Forget(node)).await {
        Ok(()) => StatusCode::ACCEPTED,
        Err(_) => StatusCode::NOT_IMPLEMENTED,
    }
}
