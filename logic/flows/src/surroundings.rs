//! What the objects of a cluster declare, and no flow shows. With it, suggestions hold for other pods, clients and nodes.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use policy::{LabelSelector, Labels, PortValue};
use serde::{Deserialize, Serialize};

use crate::end::{Pod, Workload};

/// See the module.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Surroundings {
    /// Namespace, workload and `spec.selector`, which cannot change.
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
    /// That of the Service.
    pub namespace: Arc<str>,
    /// Its selector.
    pub labels: Labels,
    /// Its `targetPort`.
    pub port: PortValue,
    /// Whether only an Ingress leads to it.
    pub is_behind_ingress: bool,
}

impl Entrance {
    pub(crate) fn leads_to(&self, pod: &Pod, port: u16) -> bool {
        pod.namespace.as_ref() == Some(&self.namespace)
            && self
                .labels
                .iter()
                .all(|(key, value)| pod.labels.get(key) == Some(value))
            && match &self.port {
                PortValue::Number(number) => *number == i64::from(port),
                PortValue::Name(name) => pod
                    .ports
                    .iter()
                    .any(|named| named.name == *name && named.number == port),
            }
    }
}
