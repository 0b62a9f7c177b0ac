//! `heddle trace`: the path of a packet, hop by hop, derived from the current state of the kernel.
//!
//! [`tracer`] keeps the hops. The steps of a packet from a pod are in `pod` (out of the pod), `bridge`, `service` (our table and
//! kube-proxy's rules), `guards`, `node` (routing), `underlay` (VXLAN and uplink) and `peer` (the destination's node). [`result`] has the output.

mod bridge;
mod ends;
mod guards;
mod live;
mod lookup;
mod networks;
mod node;
mod peer;
mod pod;
mod policies;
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

pub use self::ends::resolve;
pub use self::live::live;
use self::lookup::{NODE, Pod};
pub use self::networks::apply_networks;
use self::node::NextStep;
pub use self::policies::apply_policies;
pub use self::result::{
    Backend, Counters, Hop, Live, Packet, Problem, Protocol, ProxyMode, Service, Trace,
};
use self::service::ProxiedService;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use self::service::parse_ipvs;
use self::tracer::{Step, Tracer};

/// The number of backends of a Service that are traced.
const MAX_TRACED_BACKENDS: usize = 4;

/// Why a packet cannot be traced.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The kernel does not provide its state.
    #[error(transparent)]
    Kernel(#[from] netlink::Error),
    /// The source or destination was not found.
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
    /// A name stands for several containers.
    #[error(transparent)]
    Ambiguous(#[from] crate::directory::Ambiguous),
    /// The source is on another node.
    #[error("{0} is no pod of this node: run `heddle trace` on its node, or trace from \"node\"")]
    RemoteSource(String),
    /// Source and destination have addresses of different families.
    #[error("{0} and {1} have no address of the same family")]
    Families(String, String),
}

/// Traces a packet from a pod of this node, or from the node itself (`node`), to an address or a pod. A pod is given by an
/// address, the path of its network namespace, a prefix of its container id, or its name in `heddle pods`.
///
/// # Errors
/// If source or destination cannot be found, or the state of the kernel cannot be read.
pub fn trace(
    config: &Config,
    status: Option<&Status>,
    names: &ServiceNames,
    [from, to]: [&str; 2],
    packet: Packet,
) -> Result<Trace, Error> {
    let mut route = Handle::new()?;
    let links = route.links()?;
    let destination = lookup::pod(&config.network, to)?;
    let source = match from {
        NODE => None,
        pod => Some(lookup::pod(&config.network, pod)?),
    };
    let (src, dst) = match &source {
        Some(source) => addresses(source, &destination)?,
        None => {
            let dst = destination.addresses[0];
            let route = route.route_to(dst)?;
            (route.and_then(|route| route.src).unwrap_or(dst), dst)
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
    let local = destination.netns.is_some().then_some(destination);
    let step = tracer.run(source, [src, dst], packet, local);
    let is_lost = tracer.hops.iter().any(|hop| hop.problem.is_some());
    let mut backends = tracer.service.iter().flat_map(|service| &service.backends);
    let all_backends = backends.all(|backend| backend.arrives != Some(false));
    Ok(Trace {
        src,
        dst,
        arrives: step.is_continue() && !is_lost && all_backends,
        mtu: tracer.hops.iter().filter_map(|hop| hop.mtu).min(),
        hops: tracer.hops,
        service: tracer.service,
        live: None,
        is_masqueraded: tracer.is_masqueraded,
    })
}

/// An address of each pod, both of the same family.
fn addresses(source: &Pod, destination: &Pod) -> Result<(IpAddr, IpAddr), Error> {
    if source.netns.is_none() {
        return Err(Error::RemoteSource(source.name.clone()));
    }
    let mut pairs = destination.addresses.iter().filter_map(|dst| {
        let mut own = source.addresses.iter();
        Some((*own.find(|src| src.is_ipv4() == dst.is_ipv4())?, *dst))
    });
    let families = || Error::Families(source.name.clone(), destination.name.clone());
    pairs.next().ok_or_else(families)
}

impl Tracer<'_> {
    fn run(
        &mut self,
        source: Option<Pod>,
        [src, dst]: [IpAddr; 2],
        packet: Packet,
        destination: Option<Pod>,
    ) -> Step {
        let mut bridge = None;
        if let Some(source) = source {
            let Some(exit) = self.leave_pod(&source, dst)? else {
                return Step::Continue(());
            };
            bridge = exit
                .host_link
                .master
                .and_then(|index| self.link(index))
                .cloned();
            self.input = Some(bridge.as_ref().unwrap_or(&exit.host_link).name.clone());
            if let Some(bridge) = &bridge
                && self.cross_bridge(
                    bridge,
                    &exit.host_link,
                    exit.next,
                    dst,
                    destination.as_ref(),
                )?
            {
                return self.enter_pod(destination, dst);
            }
        }
        match self.service(dst, packet, bridge.is_some())? {
            Some(service) => self.trace_backends(service, bridge.as_ref(), src),
            None => self.route([src, dst], destination),
        }
    }

    fn route(&mut self, [src, dst]: [IpAddr; 2], destination: Option<Pod>) -> Step {
        match self.leave_node(src, dst)? {
            NextStep::Arrived => Step::Continue(()),
            NextStep::LocalPod => self.enter_pod(destination, dst),
            NextStep::Underlay(egress) => self.cross_underlay(&egress, src),
        }
    }

    /// Traces to the backends of a Service. Keeps the hops to the first at which the packet does not arrive, or to the first.
    fn trace_backends(
        &mut self,
        proxied: ProxiedService,
        bridge: Option<&Link>,
        src: IpAddr,
    ) -> Step {
        let ProxiedService {
            mut service,
            masquerades_all,
            selection,
        } = proxied;
        self.is_masqueraded = masquerades_all;
        let before = std::mem::take(&mut self.hops);
        let mut kept: Option<(Vec<Hop>, Step)> = None;
        for backend in service.backends.iter_mut().take(MAX_TRACED_BACKENDS) {
            self.packet = Packet {
                port: Some(backend.address.port()),
                protocol: Some(service.protocol),
            };
            let to = backend.address;
            let is_own = service.mode == ProxyMode::Heddle;
            let is_masqueraded = masquerades_all || is_own && to.ip() == src;
            let effect = if is_own && is_masqueraded {
                format!("{selection}; the client is masqueraded")
            } else {
                selection.clone()
            };
            self.hops
                .push(Hop::new("node", format!("backend {to}"), effect).owned(is_own));
            // Responses to a masqueraded client return to the node and need no further check.
            let step =
                self.trace_backend(to, bridge.filter(|_| !is_masqueraded), src, service.mode);
            let hops = std::mem::take(&mut self.hops);
            let arrives = step.is_continue() && hops.iter().all(|hop| hop.problem.is_none());
            backend.arrives = Some(arrives);
            if kept
                .as_ref()
                .is_none_or(|(_, kept)| kept.is_continue() && !arrives)
            {
                kept = Some((hops, step));
            }
        }
        let (hops, step) = kept.unwrap_or((Vec::new(), Step::Break(())));
        self.hops = [before, hops].concat();
        self.service = Some(service);
        step
    }

    fn trace_backend(
        &mut self,
        to: SocketAddr,
        bridge: Option<&Link>,
        src: IpAddr,
        mode: ProxyMode,
    ) -> Step {
        let pod = lookup::pod(&self.config.network, &to.ip().to_string()).ok();
        let pod = pod.filter(|pod| pod.netns.is_some());
        let port = pod.as_ref().and_then(|pod| self.host_link(pod));
        if let (Some(bridge), Some(port)) = (bridge, port)
            && port.master == Some(bridge.index)
            && !pod.as_ref().is_some_and(|pod| pod.uses_gateway_for(src))
        {
            self.response_is_translated(bridge, to.ip(), mode)?;
        }
        // The node does not forward its own packets, whichever source their route prefers.
        let route = self.route.route_to(to.ip()).unwrap_or_default();
        let own = route
            .and_then(|route| route.src)
            .filter(|_| self.input.is_none());
        self.route([own.unwrap_or(src), to.ip()], pod)
    }
}
