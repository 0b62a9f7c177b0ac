//! Announces load balancer addresses by ARP or NDP, for pools with `announce = "layer2"`. Each
//! address is announced by one node on its segment.
//!
//! ```text
//!        store of the Services ──▶ wanted ──▶ event_loop ──▶ leases: the kernel answers
//!                  announced.json ◀──┘         ▲   │   └──▶ holders, report
//!                                    interfaces    ▼
//!                                               segment ◀──▶ election
//!                                                  └──▶ heartbeat, announcement, probes
//! ```
//!
//! # Terms
//! - *segment*: one address family of a link to a LAN
//! - *holder*: the node that answers ARP or NDP for an address. It has the address as a *lease*: a
//!   local address with a lifetime.
//! - *claim*: a node's statement that it holds an address, or wants to. A *heartbeat* is the
//!   datagram that carries its claims.
//! - *probe*: an ARP or NDP request. A *witness* is a router or another node that is probed to
//!   learn whether this node is cut off.
//! - *term*: the number of times an address has been taken over
//! - *rank*: a hash that orders the nodes for an address
//! - *suitability*: how well suited a node is as a holder. A *handicap*, such as a cordon, lowers
//!   it.

mod announcement;
mod election;
mod event_loop;
mod heartbeat;
pub mod holders;
mod interfaces;
pub mod lans;
mod leases;
mod report;
mod segment;
mod suitability;
mod wanted;

use netlink::nft::Table;
use node_api::Problem;
use node_api::config::{Announce, Config};
use node_api::status::About;
use node_api::status::Status;

use self::event_loop::BalancerLoop;
use self::report::BalancerReport;
use crate::core::conditions::Conditions;
use crate::core::produces;
use crate::core::{Cleanup, Context, Error, Feature, Metrics, State};

/// Warnings about a Service's external addresses use the same subject as other Service warnings.
const ABOUT: About = About::new("services");

produces!(LoadBalancerFeature: holders::Holders, Option<lans::Lans>, BalancerReport, wanted::Wanted);

/// Publishes [`holders::Holders`] and [`lans::Lans`] for other features.
#[derive(Debug)]
pub struct LoadBalancerFeature;

impl Feature for LoadBalancerFeature {
    fn start(&self, context: &mut Context) -> Result<(), Error> {
        let config = context.config.clone();
        let state = context.state.clone();
        let pools = config.pool_networks(Announce::Layer2);
        if pools.is_empty() {
            leases::remove().map_err(Problem::from)?;
            return Ok(());
        }
        let event_loop =
            BalancerLoop::new(&config, &state, pools.clone()).map_err(Problem::from)?;
        context.track::<BalancerReport>();
        context.spawn_endless(wanted::run(state, config, pools));
        Ok(context.spawn_thread("load-balancer", event_loop.run())?)
    }

    fn tables(&self) -> &'static [Table] {
        &[leases::TABLE]
    }

    fn conditions(&self, state: &State, conditions: &mut Conditions) {
        conditions.warn(state.watch::<BalancerReport>().borrow().warnings.clone());
    }

    fn metrics(&self, state: &State, _: &Status, metrics: &mut Metrics) {
        let held = state.watch::<BalancerReport>().borrow().held;
        metrics.gauge(
            "announced_addresses",
            "Number of addresses of load balancers for which this node answers ARP or NDP",
            held,
        );
    }

    fn cleanup(&self, _: &Config, cleanup: &mut Cleanup) {
        cleanup.record(
            "addresses of load balancers, and nftables table inet heddle_load_balancer",
            leases::remove(),
        );
    }
}
