//! Announces the node's pod CIDRs and the addresses of Services to routers by BGP.
//!
//! The crate `bgp` contains the protocol, this module the sockets: one task for each peer, and one for each address family in which peers
//! connect to this node. With BFD, another task for each address family detects lost paths. They share a thread that does nothing
//! else, so that no other feature can delay a BFD packet. Sessions start when the pod CIDRs are programmed,
//! because a peer removes the routes that a restarted speaker does not repeat before its End-of-RIB marker (RFC 4724, section 4.2).

mod announced;
mod bfd;
mod events;
mod listener;
mod services;
mod session;
mod socket;
mod speaker;
mod state;

use self::announced::Announced;
use self::state::BgpState;
use crate::core::conditions::Conditions;
use crate::core::events::EventDetails;
use crate::core::{Context, Error, Feature, Metrics, State};
use crate::membership::Membership;
use crate::status::Status;

/// The entry point.
#[derive(Debug)]
pub struct BgpFeature;

impl Feature for BgpFeature {
    fn start(&self, context: &mut Context) -> Result<(), Error> {
        let (config, state) = (context.config.clone(), context.state.clone());
        let Some(speaker) = config.bgp.clone() else {
            return Ok(());
        };
        context.track::<BgpState>();
        if speaker.has_services() && !speaker.peers_of(&config.node_name).is_empty() {
            let (state, config, speaker) = (state.clone(), config.clone(), speaker.clone());
            context.spawn_endless(async move {
                services::run(&state, &config, &speaker, state.output()).await
            });
        }
        let inputs = speaker::Inputs::new(&config, &state);
        Ok(context.spawn_thread("bgp", speaker::run(config, speaker, inputs, state))?)
    }

    fn conditions(&self, state: &State, conditions: &mut Conditions) {
        let pod_cidrs = state.watch::<Membership>().borrow().own_cidrs.clone();
        conditions.warn(state.watch::<BgpState>().borrow().warnings(&pod_cidrs));
    }

    fn status(&self, state: &State, status: &mut Status) {
        status.bgp = state.watch::<BgpState>().borrow().sessions.clone();
    }

    fn events(&self, old: &Status, new: &Status) -> Vec<EventDetails> {
        events::between(old, new)
    }

    fn metrics(&self, _: &State, status: &Status, metrics: &mut Metrics) {
        if status.bgp.is_empty() {
            return;
        }
        let sessions = status.bgp.iter().map(|session| {
            let state = if session.is_established() {
                "established"
            } else {
                "not established"
            };
            ([state], 1)
        });
        let help = "Number of BGP peers in the configuration by the state of the session";
        metrics.gauges("bgp_sessions", help, ["state"], sessions);
    }
}
