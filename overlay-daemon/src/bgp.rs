//! Announces the node's pod CIDRs and the addresses of Services to routers by BGP.
//!
//! The `bgp` crate implements the protocol, and this module does the I/O. It runs one task per peer
//! and one listener per address family in which peers connect to this node. With BFD, one more task
//! per family detects path failures. These tasks have a dedicated thread, so that no other feature
//! can delay a BFD packet. Sessions start only once the pod CIDRs are programmed, because a peer
//! removes any route that a restarted speaker does not announce again before its End-of-RIB marker
//! (RFC 4724, section 4.2).
//!
//! Peers are assigned to nodes by node name, not by label or annotation. A kubelet can edit its
//! Node's annotations and many of its labels, which would let it attract traffic, tear down
//! sessions, or obtain a TCP MD5 signature from which to guess the password.

mod announced;
mod bfd;
mod connection;
mod events;
mod former_peers;
mod inputs;
mod listener;
mod next_hops;
mod records;
mod services;
mod session;
mod shutdown;
mod socket;
mod speaker;
mod state;

use std::sync::Arc;

use node_api::config::Config;
use node_api::status::About;
use node_api::status::Status;

use self::announced::Announced;
use self::inputs::AnnouncementInputs;
use self::records::RecordStore;
use self::shutdown::Shutdown;
use self::speaker::Speaker;
use self::state::BgpState;
use crate::core::conditions::Conditions;
use crate::core::events::EventDetails;
use crate::core::produces;
use crate::core::{Cleanup, Context, Error, Feature, Metrics, State};

const ABOUT: About = About::new("bgp");

produces!(BgpFeature: BgpState, announced::Announced, services::ServiceAddresses);

#[derive(Debug)]
pub struct BgpFeature;

impl Feature for BgpFeature {
    fn start(&self, context: &mut Context) -> Result<(), Error> {
        let config = context.config.clone();
        let state = context.state.clone();
        let peers = match &config.bgp {
            Some(bgp) => bgp.peers_of(&config.node_name),
            None => Vec::new(),
        };
        let records = Arc::new(RecordStore::load(&config, &state, &peers));
        // Close sessions with former peers even if BGP is no longer configured.
        let former_peers = former_peers::run(Arc::clone(&records), state.clone());
        context.spawn(async {
            former_peers.await;
            Ok(())
        });
        if peers.is_empty() {
            return Ok(());
        }
        let Some(bgp) = config.bgp_with_pools() else {
            return Ok(());
        };
        context.track::<BgpState>();
        if bgp.has_services() {
            let state = state.clone();
            let config = config.clone();
            let bgp = bgp.clone();
            context.spawn_endless(async move {
                services::run(&state, &config, &bgp, state.output()).await
            });
        }
        let speaker = Speaker {
            inputs: AnnouncementInputs::new(&config, &state),
            shutdown: Shutdown::new(&config, &state),
            has_restarted: crate::cni::has_restarted(&config),
            records,
            config,
            bgp,
            daemon: state,
        };
        Ok(context.spawn_thread("bgp", speaker.run())?)
    }

    fn conditions(&self, state: &State, conditions: &mut Conditions) {
        conditions.warn(state.watch::<BgpState>().borrow().warnings());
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

    fn cleanup(&self, config: &Config, cleanup: &mut Cleanup) {
        cleanup.removed.extend(former_peers::cleanup(config));
    }
}
