//! A client or a server.

use std::net::IpAddr;
use std::sync::Arc;

use policy::{Labels, NamedPort};
use serde::{Deserialize, Serialize};

/// One end of a connection, with the names it had at the time. If it has neither `pod` nor `node`,
/// it is a host outside the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct End {
    /// The IP address. For another node, this is its underlay address, even if the packets used its
    /// VXLAN or bridge address.
    pub address: IpAddr,
    /// Whether the address belongs to a node. Host-network pods use such addresses too.
    pub is_node: bool,
    /// The node that has the address, or whose subnet contains it.
    pub node: Option<Arc<str>>,
    /// The pod or container, if the recording node knew it.
    pub pod: Option<Arc<Pod>>,
}

/// A pod, or a container without Kubernetes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Pod {
    /// The pod's UID, or the container's ID.
    pub uid: Arc<str>,
    /// The pod's namespace; `null` without Kubernetes.
    pub namespace: Option<Arc<str>>,
    /// The pod's name.
    pub name: Arc<str>,
    /// The workload that created the pod.
    pub workload: Option<Workload>,
    /// The pod's labels.
    pub labels: Arc<Labels>,
    /// The pod's named ports.
    #[cfg_attr(feature = "schemas", schemars(with = "Vec<schemars::Schema>"))]
    pub ports: Arc<[NamedPort]>,
}

/// The object that creates pods.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Workload {
    /// For example `Deployment`.
    pub kind: Arc<str>,
    /// The workload's name. It is in the same namespace as its pods.
    pub name: Arc<str>,
}
