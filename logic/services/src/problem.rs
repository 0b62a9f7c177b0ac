//! Parts of a Service that cannot be served. The rest of the Service still works.

use std::net::IpAddr;

use crate::model::Key;
use crate::route::Frontend;

/// What is left out, and why.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ServiceProblem {
    /// Another Service has the same address, protocol and port.
    #[error("{frontend} is not served, because it belongs to the Service {owner}")]
    FrontendInUse { frontend: Frontend, owner: Key },
    /// An external address would capture other traffic.
    #[error("the external address {0} is not served, because it is {1}")]
    ReservedAddress(IpAddr, &'static str),
    /// The operator has not allowed this `externalIP`.
    #[error("the external address {0} is not served, because it is outside the allowed ranges")]
    OutsideRanges(IpAddr),
    /// The translation would cut the nodes off from an API server.
    #[error("{0} is not served, because it belongs to an API server")]
    ApiServer(Frontend),
    /// The whole Service is left out.
    #[error(
        "it is not served, because it is among the largest Services of a namespace that exceeds its budget"
    )]
    OverBudget,
    /// Endpoints exist only for the families of the ClusterIPs.
    #[error(
        "the external address {0} is not served, because the Service has no ClusterIP of that family"
    )]
    MissingFamily(IpAddr),
    /// An endpoint is left out.
    #[error(
        "the endpoint {address:?} of the EndpointSlice {slice} is not a host address of the slice's family"
    )]
    InvalidEndpoint {
        slice: Key,
        /// The address as written in the slice.
        address: Box<str>,
    },
    /// No frontend can use a slice.
    #[error(
        "the EndpointSlice {0} is not used, because the Service has no ClusterIP of its family"
    )]
    ForeignSlice(Key),
    /// The Service exceeds a size limit. Holds what was truncated, and the limit.
    #[error("it is too large, so only its first {1} {0} are used")]
    TooMany(&'static str, usize),
}

impl ServiceProblem {
    /// What the owner of the Service can do.
    pub fn remedy(&self) -> &'static str {
        match self {
            Self::FrontendInUse { .. } => "give one of them another address or port",
            Self::ReservedAddress(..) => "use an address outside the cluster, or a NodePort",
            Self::OutsideRanges(_) => {
                "use another address, or add it to \"external_ip_ranges\" (Helm: services.externalIPRanges)"
            }
            Self::ApiServer(_) => {
                "use another address or port; a LoadBalancer in front of the control plane must have the endpoints of default/kubernetes, or be left out of \"api_servers\""
            }
            Self::OverBudget => {
                "use fewer addresses, ports or endpoints, or raise \"max_service_elements_per_namespace\" and \"max_service_elements\""
            }
            Self::MissingFamily(_) | Self::ForeignSlice(_) => "add the family to its ipFamilies",
            Self::InvalidEndpoint { .. } => "correct the EndpointSlice",
            Self::TooMany(..) => "split it into several Services",
        }
    }
}
