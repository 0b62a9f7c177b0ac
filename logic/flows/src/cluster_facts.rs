//! Facts that the cluster's objects declare but flows don't show. They keep suggestions valid for
//! pods, clients and nodes that were not observed.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use policy::{LabelSelector, Labels, PortValue};
use serde::{Deserialize, Serialize};

use crate::end::{Pod, Workload};

/// What suggestions need to know about a cluster besides its flows.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ClusterFacts {
    /// Each workload's namespace, identity and `spec.selector`, which is immutable.
    pub selectors: Vec<(Arc<str>, Workload, LabelSelector)>,
    /// The ports that are open to clients outside of the cluster.
    pub entrances: Vec<Entrance>,
    /// The endpoints of the Service `default/kubernetes`.
    pub api_servers: Vec<SocketAddr>,
    /// The addresses of a node-local DNS cache, whose queries are not recorded.
    pub dns_caches: Vec<IpAddr>,
    /// What could not be read.
    pub problems: Vec<String>,
}

/// The target of a node port, a load balancer, an external address or an Ingress.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Entrance {
    /// The Service's namespace.
    pub namespace: Arc<str>,
    /// The Service's selector.
    pub labels: Labels,
    /// The Service's `targetPort`.
    pub port: PortValue,
    /// Whether only an Ingress leads to the port.
    pub is_behind_ingress: bool,
}

impl Entrance {
    /// Whether the Service forwards to this port of this pod.
    pub(crate) fn leads_to(&self, pod: &Pod, port: u16) -> bool {
        let is_selected = pod.namespace.as_ref() == Some(&self.namespace)
            && self
                .labels
                .iter()
                .all(|(key, value)| pod.labels.get(key) == Some(value));
        if !is_selected {
            return false;
        }
        match &self.port {
            PortValue::Number(number) => *number == i64::from(port),
            PortValue::Name(name) => pod
                .ports
                .iter()
                .any(|named| named.name == *name && named.number == port),
        }
    }
}
