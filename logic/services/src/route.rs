//! What happens to new connections to one address, protocol and port.

use std::net::SocketAddr;
use std::sync::Arc;

pub use feature_types::services::Frontend;
use ipnetwork::IpNetwork;

use crate::model::TrafficPolicy;

/// Where a frontend's address comes from. In a conflict the earlier variant wins, because the last
/// one is the only kind that users can choose freely.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FrontendKind {
    /// `spec.clusterIPs`.
    ClusterIp,
    /// An address of this node.
    NodePort,
    /// `status.loadBalancer`.
    LoadBalancer,
    /// `spec.externalIPs`.
    ExternalIp,
}

/// How a frontend's connections are handled. All lists are sorted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    pub kind: FrontendKind,
    /// The traffic policy that applies to `kind`.
    pub policy: TrafficPolicy,
    /// The endpoints for pods and for this node, and for all other clients unless `local` is set.
    pub endpoints: Arc<[SocketAddr]>,
    /// With `externalTrafficPolicy: Local`, the endpoints for clients outside the cluster.
    pub local: Option<Arc<[SocketAddr]>>,
    /// The endpoints on any node that are still serving, and so may keep their UDP flows. If there
    /// are none, clients are rejected instead of dropped.
    pub serving: Arc<[SocketAddr]>,
    /// The session affinity timeout, in seconds.
    pub affinity: Option<u32>,
    /// The allowed clients; `None` for all.
    pub sources: Option<Arc<[IpNetwork]>>,
    pub other_ports: OtherPorts,
}

/// How to treat an address's ports that no Service uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OtherPorts {
    /// Left alone, because the address may belong to a host.
    Untouched,
    /// Refused, because the address exists only for Services.
    Refused,
    /// Refused if the packet came from a router, since it would otherwise loop between the router
    /// and the node.
    RefusedFromOutside,
}

/// The number of elements that each frontend needs besides its endpoints and source ranges.
pub(crate) const BASE_ELEMENTS: usize = 3;

impl Route {
    /// An estimate of the number of elements for this route.
    pub(crate) fn size(&self) -> usize {
        BASE_ELEMENTS
            + self.endpoints.len()
            + self.sources.as_ref().map_or(0, |ranges| ranges.len())
    }

    /// The endpoints that a new connection can be sent to. For `is_inside`, see
    /// [`Environment::is_inside`](crate::Environment::is_inside).
    pub fn choices(&self, is_inside: bool) -> &[SocketAddr] {
        match &self.local {
            Some(local) if !is_inside => local,
            _ => &self.endpoints,
        }
    }

    /// Whether any client's new connection can be sent to this endpoint.
    pub(crate) fn may_choose(&self, endpoint: SocketAddr) -> bool {
        let is_in = |list: &[SocketAddr]| list.binary_search(&endpoint).is_ok();
        is_in(&self.endpoints) || self.local.as_deref().is_some_and(is_in)
    }

    /// Whether a flow or a client that already has this endpoint may keep it.
    pub fn is_serving(&self, endpoint: SocketAddr) -> bool {
        self.serving.binary_search(&endpoint).is_ok()
    }
}
