//! The overlay network, which connects this node's pods to the pods on all other nodes.
//!
//! Every node owns a subnet for its pods, its pod CIDR. The overlay keeps a kernel route to each
//! peer's pod CIDR. Depending on the settings and on where the peer is, that route goes straight
//! out of the uplink, through VXLAN, or through WireGuard. The overlay also maintains the firewall
//! rules and sysctls that this traffic needs.
//!
//! It works as a reconciliation loop. The `coordinator` task collects the node list, the probe
//! results and the WireGuard keys, and hands them to the *reconciler*, the thread in `worker`. The
//! reconciler computes which kernel objects should exist ([`plan`]), compares them with the ones
//! that do ([`diff`]), writes the differences, and publishes an [`OverlayReport`]. It runs again
//! when its input changes, when another program touches our objects, and on a timer.
//!
//! ```text
//! Membership, ProbeFindings, keys ──▶ coordinator ──▶ reconciler: plan ──▶ diff ──▶ kernel
//!                                                         └──▶ OverlayReport
//! ```
//!
//! [`plan`] and [`diff`] are pure functions.
//!
//! # Terms
//! The submodules use the following terms. Skip them on a first reading.
//!
//! ## Reconciliation
//!
//! - The *view* is the validated set of nodes, and *findings* are probe results.
//! - A *plan* is the desired state together with the input it was computed from.
//! - A *pass* is one run of the reconciler. A *resync* is a pass that first rereads the kernel
//!   state instead of relying on a cached copy.
//! - Routes, nexthops and neighbours are *ours* if they carry the protocol number `PROTOCOL`.
//!   *Stale* objects are ours but no longer wanted. *Drift* is a change that another program makes
//!   to our objects.
//!
//! ## Devices
//!
//! - A *VTEP* is a node's VXLAN device. It holds the first address of each of the node's pod CIDRs.
//! - A VTEP's *number* is its position in `DEVICES`, and also the position of its local address in
//!   `Underlay::endpoints`. An *index* is the kernel's interface index.
//! - A *tunnel* is a WireGuard device.
//! - A *plain* peer is reached without WireGuard: see [`node_api::trust`].
//! - A *pinned* peer address may get plain packets only through one VPN: see `trusted_links`.
//! - A *direct test* is a probe sent from a VTEP's address to a peer's underlay address.
//!
//! ## Nodes behind NAT
//!
//! - A *hidden* node is behind NAT, so other nodes cannot connect to it.
//! - Two hidden nodes can *punch* a direct path by sending to each other's routers at the same
//!   time. If that fails, they use a *relay*: a node that forwards their encrypted packets.
//! - A *detour* records which of these paths the `relay` feature's probes chose for a peer.
//! - Relayed packets are sent to the peer's *transit address* on the relay's *lane*, a range of
//!   IPv6 addresses inside the direct tunnels.

mod cleanup;
mod connection_limit;
#[cfg(test)]
mod convergence_tests;
mod coordinator;
pub mod detours;
pub mod diff;
mod events;
pub mod exits;
pub mod firewall;
mod foreign_routes;
mod forwarding;
pub mod observed;
mod offloads;
mod overdue;
pub mod overlap;
pub mod plain_links;
pub mod plan;
mod reject_routes;
mod report;
mod roster;
mod route_cache;
mod routing_rules;
mod rule_comment;
mod stale;
mod status;
mod subnet_routes;
mod sysctls;
mod trusted_links;
pub mod underlay;
pub mod uplink;
pub mod wireguard;
mod worker;

use axum::Router;
use netlink::nft::Table;
use node_api::config::Config;
use node_api::status::Status;
use node_host::tables::{ENCRYPTION_TABLE, TABLE};

use self::overdue::OverduePeers;
pub use self::report::{OverlayReport, ReconcilerInput};
use self::roster::RoutedNodes;
pub(crate) use self::route_cache::RouteCache;
use crate::core::conditions::Conditions;
use crate::core::events::EventDetails;
use crate::core::produces;
use crate::core::{Cleanup, Context, Error, Feature, Metrics, State};
use crate::peers::Channel;

produces!(Overlay: OverlayReport, OverduePeers, RouteCache);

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
        context.track::<OverduePeers>();
        context.spawn_endless(overdue::run(state.watch(), state.output()));
        let (report, worker) = (state.watch::<OverlayReport>(), reconciler.clone());
        context.at_exit(async move {
            if report.borrow().may_have_pins {
                worker.unpin_and_stop().await;
            }
        });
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
