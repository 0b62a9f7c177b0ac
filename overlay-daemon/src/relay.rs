//! Chooses the path to each peer that accepts no inbound connections. The path either goes through
//! a node that acts as a relay, or directly through both NAT routers. The kernel does the
//! forwarding; `docs/develop/internals.md` describes the devices and addresses involved. Only
//! encrypted traffic is relayed.
//!
//! - `event_loop`: the I/O, that is, the datagrams, the timer and the state file
//! - `paths`: decides which pairs are probed and when, without I/O
//! - `pair`, `punch`: the decisions for one peer
//! - `message`: the probes
//! - `status`: what the operator sees
//!
//! # Terms
//! In addition to the terms in [`crate::membership`]:
//! - A *pair* is this node and one peer. A *round* is one second of the pair's probes. A pair is
//!   *urgent* while its path may be about to change, and *calm* otherwise.
//! - The *detour* is the part of a path decision that the overlay applies.
//! - A hidden node's *mapping* is the address and port that its NAT router assigned to it. Its
//!   *candidates* are the addresses where another hidden node might reach it: its own addresses and
//!   the mapping.
//! - A *stage* tries one kind of candidate, and a *series* tries all suitable stages once.

mod event_loop;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod message;
mod pair;
mod paths;
mod punch;
mod status;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use node_api::status::Status;

use self::event_loop::EventLoop;
use self::status::RelayCauses;
use crate::core::conditions::Conditions;
use crate::core::{Context, Error, Feature, State, produces};
use crate::overlay::detours::Detours;

produces!(Relays: Arc<Detours>, RelayCauses);

/// The entry point. The feature publishes the [`Detours`].
#[derive(Debug)]
pub struct Relays;

impl Feature for Relays {
    fn start(&self, context: &mut Context) -> Result<(), Error> {
        let mode = context.state.encryption();
        if mode.possible_relayed_port(&context.config).is_some() {
            let event_loop = EventLoop::new(context.config.clone(), context.state.clone());
            context.spawn_endless(event_loop.run());
        }
        Ok(())
    }

    fn conditions(&self, state: &State, conditions: &mut Conditions) {
        conditions.warn(status::missing_ipv6(state));
    }

    fn status(&self, state: &State, status: &mut Status) {
        status::fill(state, status);
    }
}
