//! `heddle trace`: the path of a packet, hop by hop, derived from the current state of the kernel.
//!
//! [`trace()`] finds both ends (`lookup`) and creates a `Tracer`, which keeps the hops. The other
//! modules add the steps to it. For a packet from a pod, these are `pod` (out of the pod),
//! `bridge`, `service` (our table and kube-proxy's rules), `guards`, `node` (routing), `egress`
//! (egress addresses), `underlay` (VXLAN and uplink) and `peer` (the destination's node). Each step
//! appends hops, and returns `Step::Break` if the packet is lost, so that `?` ends the trace.
//! `result` has the output.
//!
//! The caller can then refine the [`Trace`] with [`apply_networks`], [`apply_policies`], [`live()`]
//! and [`test_port`], in this order.

mod bridge;
mod egress;
mod ends;
mod guards;
mod live;
mod lookup;
mod networks;
mod node;
mod peer;
mod pod;
mod policies;
mod port;
mod reject_route;
mod result;
pub mod service;
mod source_check;
mod tracer;
mod tunnel;
mod underlay;

use std::net::{IpAddr, SocketAddr};

use netlink::{Handle, Link};
use node_api::config::Config;
use node_api::socket::services::ServiceNames;
use node_api::status::Status;

use self::bridge::BridgeExit;
pub use self::ends::{in_other_family, resolve};
pub use self::live::live;
use self::lookup::{NODE, TraceEnd};
pub use self::networks::apply_networks;
use self::node::NextStep;
pub use self::policies::apply_policies;
pub use self::port::test_port;
use self::result::HopKind;
pub use self::result::{
    Backend, Counters, Hop, HopProblem, Live, Packet, PortResult, PortTest, Protocol, ProxyMode,
    Service, Trace,
};
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use self::service::parse_ipvs;
use self::service::{ProxiedService, Sender};
use self::tracer::{Step, Tracer};

/// The maximum number of a Service's backends to trace.
const MAX_TRACED_BACKENDS: usize = 4;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Kernel(#[from] netlink::Error),
    #[error(transparent)]
    Lookup(#[from] lookup::Error),
    /// Neither this node nor the cluster knows the source or destination.
    #[error("{cause}: {remedy}")]
    UnknownEnd {
        /// The result of the search on this node.
        cause: lookup::Error,
        /// How to find the name or address on this host.
        remedy: String,
    },
    #[error("{name} is not on a Heddle network: {remedy}")]
    ForeignContainer { name: String, remedy: String },
    #[error(transparent)]
    Ambiguous(#[from] crate::directory::Ambiguous),
    #[error(
        "{0} is not a pod on this node: run `heddle trace` on its node, or trace from \"node\""
    )]
    RemoteSource(String),
    #[error("{0} and {1} have no address of the same family")]
    Families(String, String),
}

/// Traces a packet from a local pod, or from the node itself (`node`), to an address or a pod. A
/// pod can be identified by its address, its network namespace path, a prefix of its container id,
/// or its name in `heddle pods`.
pub fn trace(
    config: &Config,
    status: Option<&Status>,
    names: &ServiceNames,
    [from, to]: [&str; 2],
    packet: Packet,
) -> Result<Trace, Error> {
    let mut route = Handle::new()?;
    let links = route.links()?;
    let destination = lookup::find(&config.network, to)?;
    let source = match from {
        NODE => None,
        pod => Some(lookup::find(&config.network, pod)?),
    };
    let (src, dst) = match &source {
        Some(source) => addresses(source, &destination)?,
        None => {
            // An end has at least one address.
            let dst = destination.addresses[0];
            let preferred_source = route.route_to(dst)?.and_then(|found| found.src);
            // Without a route there is no source address. The trace then ends at the missing route.
            (preferred_source.unwrap_or(dst), dst)
        }
    };
    let mut tracer = Tracer {
        config,
        status,
        names,
        route,
        links,
        src,
        packet,
        input: None,
        hops: Vec::new(),
        service: None,
        is_masqueraded: false,
    };
    let local_destination = destination.is_local().then_some(destination);
    // `step` alone doesn't say whether the packet arrives: for a Service, it covers only one
    // backend.
    let step = tracer.run(source, dst, local_destination);
    let is_lost = tracer.hops.iter().any(|hop| hop.problem.is_some());
    let misses_backend = tracer
        .service
        .iter()
        .flat_map(|service| &service.backends)
        .any(|backend| backend.arrives == Some(false));
    Ok(Trace {
        src,
        dst,
        arrives: step.is_continue() && !is_lost && !misses_backend,
        mtu: tracer.hops.iter().filter_map(|hop| hop.mtu).min(),
        hops: tracer.hops,
        service: tracer.service,
        live: None,
        port: None,
        other_family: None,
        is_masqueraded: tracer.is_masqueraded,
    })
}

/// Picks the source and destination addresses for a trace from a local pod: the first pair in the
/// same address family.
fn addresses(source: &TraceEnd, destination: &TraceEnd) -> Result<(IpAddr, IpAddr), Error> {
    if !source.is_local() {
        return Err(Error::RemoteSource(source.name.clone()));
    }
    for dst in &destination.addresses {
        if let Some(src) = source.address_for(*dst) {
            return Ok((src, *dst));
        }
    }
    Err(Error::Families(
        source.name.clone(),
        destination.name.clone(),
    ))
}

/// The part of a trace that starts when a Service's backend is chosen.
struct BackendTrace {
    hops: Vec<Hop>,
    step: Step,
}

impl Tracer<'_> {
    /// Follows the packet to `dst`. `source` is `None` if the node itself sends the packet, and
    /// `destination` is `None` unless `dst` belongs to a local pod.
    fn run(
        &mut self,
        source: Option<TraceEnd>,
        dst: IpAddr,
        destination: Option<TraceEnd>,
    ) -> Step {
        let mut bridge = None;
        if let Some(source) = source {
            let Some(exit) = self.leave_pod(&source, dst)? else {
                // The destination is the pod itself.
                return Step::Continue(());
            };
            bridge = exit
                .host_link
                .master
                .and_then(|index| self.link(index))
                .cloned();
            let input = bridge.as_ref().unwrap_or(&exit.host_link);
            self.input = Some(input.name.clone());
            if let Some(bridge) = &bridge {
                match self.cross_bridge(
                    bridge,
                    &exit.host_link,
                    exit.next,
                    dst,
                    destination.as_ref(),
                )? {
                    BridgeExit::OtherPort => return self.enter_pod(destination, dst),
                    BridgeExit::Gateway => {}
                }
            }
        }
        let sender = if bridge.is_some() {
            Sender::Pod
        } else {
            Sender::Node
        };
        match self.find_service(dst, sender)? {
            Some(service) => self.trace_backends(service, bridge.as_ref()),
            None => self.follow_route(self.src, dst, destination),
        }
    }

    /// Follows the packet from the node's routing decision to its destination: the node itself, the
    /// local pod `destination`, or another host.
    fn follow_route(&mut self, src: IpAddr, dst: IpAddr, destination: Option<TraceEnd>) -> Step {
        match self.leave_node(src, dst)? {
            NextStep::Arrived => Step::Continue(()),
            NextStep::LocalPod => self.enter_pod(destination, dst),
            NextStep::Underlay(egress) => self.cross_underlay(&egress, src),
        }
    }

    /// Traces to a Service's first few backends, and records whether the packet reaches each one.
    /// Only one backend's hops are kept: the first backend that the packet fails to reach or, if it
    /// reaches them all, the first backend.
    ///
    /// `bridge` is the source's bridge, if the source is a pod.
    fn trace_backends(&mut self, proxied: ProxiedService, bridge: Option<&Link>) -> Step {
        let ProxiedService {
            mut service,
            masquerades_all,
            selection,
        } = proxied;
        self.is_masqueraded = masquerades_all;
        let is_own = service.mode == ProxyMode::Heddle;
        // Set aside the hops so far, so that `self.hops` collects one backend's hops at a time.
        let common_hops = std::mem::take(&mut self.hops);
        let mut kept: Option<BackendTrace> = None;
        for backend in service.backends.iter_mut().take(MAX_TRACED_BACKENDS) {
            let to = backend.address;
            self.packet = Packet {
                port: Some(to.port()),
                protocol: Some(service.protocol),
            };
            // Our table masquerades a pod that reaches itself through a Service.
            let is_hairpin = is_own && to.ip() == self.src;
            let is_masqueraded = masquerades_all || is_hairpin;
            let effect = if is_own && is_masqueraded {
                format!("{selection}; the client is masqueraded")
            } else {
                selection.clone()
            };
            let hop = Hop::new("node", format!("backend {to}"), effect).with_ours(is_own);
            self.hops.push(hop.with_kind(HopKind::Backend));
            // Responses to a masqueraded client return to the node, so they cannot bypass the rules
            // on the bridge.
            let bridge_to_check = if is_masqueraded { None } else { bridge };
            let step = self.trace_backend(to, bridge_to_check, service.mode);
            let hops = std::mem::take(&mut self.hops);
            let arrives = step.is_continue() && hops.iter().all(|hop| hop.problem.is_none());
            backend.arrives = Some(arrives);
            let replaces_kept = match &kept {
                None => true,
                Some(kept) => kept.step.is_continue() && !arrives,
            };
            if replaces_kept {
                kept = Some(BackendTrace { hops, step });
            }
        }
        self.hops = common_hops;
        self.service = Some(service);
        let Some(kept) = kept else {
            // The Service has no backend.
            return Step::Break(());
        };
        self.hops.extend(kept.hops);
        kept.step
    }

    /// Traces from the node to one backend. If `client_bridge` is given and the backend is on that
    /// bridge too, also checks that the backend's response is translated.
    fn trace_backend(
        &mut self,
        to: SocketAddr,
        client_bridge: Option<&Link>,
        mode: ProxyMode,
    ) -> Step {
        let backend = TraceEnd::at(to.ip());
        let local_pod = backend.is_local().then_some(backend);
        // A backend that responds directly across the bridge bypasses the node's routing, and so
        // the translation.
        if let Some(bridge) = client_bridge
            && let Some(pod) = &local_pod
        {
            let is_on_bridge = self
                .host_link(pod)
                .is_some_and(|port| port.master == Some(bridge.index));
            if is_on_bridge && !pod.uses_gateway_for(self.src) {
                self.require_translated_response(bridge, to.ip(), mode)?;
            }
        }
        let mut src = self.src;
        // The node doesn't forward its own packets, whichever source address their route prefers,
        // so continue the trace with that address. If there is no route, `leave_node` reports it.
        if self.input.is_none()
            && let Ok(Some(route)) = self.route.route_to(to.ip())
            && let Some(preferred) = route.src
        {
            src = preferred;
        }
        self.follow_route(src, to.ip(), local_pod)
    }
}
