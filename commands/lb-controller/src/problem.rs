//! Why a Service does not get an address. Each message ends with its remedy, and becomes an Event
//! on the Service.

use std::net::IpAddr;

use base::IpFamily;
use k8s_client::Key;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AllocationProblem {
    #[error(
        "the requested address {0:?} is not an IP address: correct spec.loadBalancerIP or the annotation loadBalancerIPs"
    )]
    NotAnAddress(String),
    #[error(
        "the family of the requested address {0} is not in spec.ipFamilies: add it there, or request another address"
    )]
    WrongFamily(IpAddr),
    #[error("{0} and {1} are both requested: request at most one address of each family")]
    TwoOfOneFamily(IpAddr, IpAddr),
    #[error(
        "the annotation address-pool names {0:?}, which is not a pool: use a name in [[load_balancer.pools]]"
    )]
    UnknownPool(String),
    #[error("the address {0} is in no pool: request one in [[load_balancer.pools]]")]
    OutsidePools(IpAddr),
    #[error(
        "the address {0} is not in the requested pool {1:?}: change the address or the annotation address-pool"
    )]
    OutsidePool(IpAddr, String),
    #[error(
        "the address {0} belongs to a Node or its pods: use another one, and remove it from the pool"
    )]
    NodeAddress(IpAddr),
    #[error(
        "the Service keeps its address {0}, although a Node reports it too: correct the Node, or request another address"
    )]
    ClaimedByNode(IpAddr),
    #[error(
        "the pool {0:?} is for other namespaces: use another pool, or add the namespace to its \"namespaces\""
    )]
    OtherNamespaces(String),
    #[error("the address {address} belongs to the Service {holder}, {obstacle}")]
    InUse {
        address: IpAddr,
        holder: Key,
        obstacle: SharingConflict,
    },
    #[error(
        "no pool that the Service may use has {0} addresses: add some to [[load_balancer.pools]], or request a pool that has them"
    )]
    NoPool(IpFamily),
    #[error(
        "the {0} addresses of {1} are exhausted: add addresses to [[load_balancer.pools]], or delete a Service"
    )]
    Exhausted(IpFamily, String),
    #[error(
        "another controller has assigned the Service's address instead of {0}: disable that controller (k3s: --disable=servicelb), then empty status.loadBalancer"
    )]
    Displaced(IpAddr),
    #[error(
        "another controller has emptied status.loadBalancer, which interrupts the Service's traffic: disable that controller (k3s: --disable=servicelb)"
    )]
    Emptied,
}

impl AllocationProblem {
    /// The `reason` of the Event.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::ClaimedByNode(_) => "AddressConflict",
            Self::Displaced(_) | Self::Emptied => "ControllerConflict",
            _ => "AllocationFailed",
        }
    }

    /// Whether the problem is caused by another controller, and so can recur arbitrarily often.
    pub fn is_controller_conflict(&self) -> bool {
        matches!(self, Self::Displaced(_) | Self::Emptied)
    }
}

/// Why two Services cannot share an address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SharingConflict {
    #[error(
        "which does not share it: use another address, or give both the same annotation allow-shared-ip"
    )]
    Key,
    #[error("and the port {0}/{1} is taken there: use another address or port")]
    Port(u16, String),
    #[error(
        "which may need another node: give both externalTrafficPolicy Cluster, or both Local with the same selector"
    )]
    Policy,
    #[error(
        "which has another controller or has not released it yet: use another address, or wait"
    )]
    Unavailable,
}
