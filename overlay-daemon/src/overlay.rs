//! The overlay: connects this node's pods to those of all peers by VXLAN, direct routes or
//! WireGuard.
//!
//! ```text
//! Membership, ProbeFindings, keys ──▶ coordinator ──▶ reconciler: plan ──▶ diff ──▶ kernel
//!                                                         └──▶ OverlayReport
//! ```
//!
//! [`plan`] and [`diff`] are pure functions.
//!
//! # Terms
//!
//! - The *view* is the validated set of nodes, and *findings* are the results of probes. A *plan*
//!   is the desired state with its input.
//! - The *reconciler* is the thread in `worker`. In a *pass*, it writes the differences between the
//!   desired state and the kernel's. A *resync* is a pass that first reads the kernel state again.
//! - Routes, nexthops and neighbours are *ours* if they have the protocol number `PROTOCOL`.
//!   *Stale* objects are ours but not desired. *Drift* is a change of our objects by another
//!   program.
//! - A *VTEP* is a node's VXLAN device, which has the first address of each of its pod CIDRs. Its
//!   *number* is its position in `DEVICES`, and that of its local address in `Underlay::endpoints`.
//!   An *index* is the kernel's interface index. A *tunnel* is a WireGuard device.
//! - A *hidden* node is behind NAT and cannot be dialed. Two hidden nodes can *punch* a direct
//!   path, by sending to each other's routers at the same time. Otherwise they use a *relay*, an
//!   elector that forwards their encrypted packets. A *detour* is the choice of path that the
//!   probes of the feature `relay` have made.
//! - Relayed packets are sent to the peer's *transit address* on the relay's *lane*, a range of
//!   IPv6 addresses inside the direct tunnels.
//! - A *direct test* is a probe from a VTEP's address to a peer's underlay address.

mod cleanup;
pub mod confinement;
mod connection_limit;
#[cfg(test)]
mod convergence_tests;
mod coordinator;
pub mod detours;
pub mod diff;
mod events;
pub mod firewall;
mod forwarding;
pub mod observed;
mod offloads;
pub mod overlap;
mod own_cidrs;
pub mod plan;
mod reject_routes;
mod report;
mod roster;
mod route_cache;
mod routing_rules;
mod rule_comment;
mod stale;
mod status;
mod sysctls;
pub mod underlay;
mod uplink;
pub mod wireguard;
mod worker;

use axum::Router;
use netlink::nft::Table;
use node_api::config::Config;
use node_api::status::Status;
use node_host::tables::{ENCRYPTION_TABLE, TABLE};

pub use self::report::{OverlayReport, ReconcilerInput};
use self::roster::RoutedNodes;
pub(crate) use self::route_cache::RouteCache;
use crate::core::conditions::Conditions;
use crate::core::events::EventDetails;
use crate::core::produces;
use crate::core::{Cleanup, Context, Error, Feature, Metrics, State};
use crate::peers::Channel;

produces!(Overlay: OverlayReport, RouteCache);

/// The entry point. Its output is the [`OverlayReport`].
#[derive(Debug)]
pub struct Overlay;

impl Feature for Overlay {
    fn start(&self, context: &mut Context) -> Result<(), Error> {
        overlap::check_routes(&context.config)?;
        wireguard::start(context)?;
        let config = context.config.clone();
        let state = context.state.clone();
        let reconciler = worker::start(config.clone(), &state)?;
        connection_limit::start(context)?;
        let roster = RoutedNodes::new(state.watch(), state.watch());
        state.shared::<Channel>().set_roster(roster);
        context.track::<OverlayReport>();
        context.spawn_endless(coordinator::run(config, state, reconciler));
        Ok(())
    }

    fn tables(&self) -> &'static [Table] {
        &[TABLE, forwarding::TABLE, ENCRYPTION_TABLE]
    }

    fn conditions(&self, state: &State, conditions: &mut Conditions) {
        status::conditions(state, conditions);
    }

    fn status(&self, state: &State, status: &mut Status) {
        status::fill(state, status);
    }

    fn events(&self, old: &Status, new: &Status) -> Vec<EventDetails> {
        events::between(old, new)
    }

    fn metrics(&self, state: &State, status: &Status, metrics: &mut Metrics) {
        status::metrics(&state.watch().borrow(), status, metrics);
        wireguard::metrics(status, metrics);
    }

    fn routes(&self) -> Router<State> {
        wireguard::routes()
    }

    fn cleanup(&self, config: &Config, cleanup: &mut Cleanup) {
        cleanup::remove_all(config, cleanup);
    }
}
