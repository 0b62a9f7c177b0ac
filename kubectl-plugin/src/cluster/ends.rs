//! Finds the pod, Service or node that an argument names.
//!
//! Names are looked up at the API server. An address is first compared with the nodes and pod CIDRs
//! in the status of a daemon, and then with the Services.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use flows::{Subject, Workload};
use ipnetwork::IpNetwork;
use serde::Deserialize;
use services::api::{ApiService, ApiSlice};
use services::{Key, Service, Store};
use tokio::sync::OnceCell;

use super::api::{is_name, pods_path};
use super::daemons::Daemons;
use super::error::Error;
use super::objects::Pod;

/// One end of a connection.
#[derive(Debug)]
pub enum End {
    /// A pod, a node, or an address outside of the cluster.
    Host(Host),
    Service {
        /// The addresses of the Service; empty if it is headless.
        addresses: Vec<IpAddr>,
        /// The usable endpoints, sorted by address.
        backends: Vec<Backend>,
    },
}

/// Something that sends and receives packets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Host {
    /// At most one address of each family.
    pub addresses: Vec<IpAddr>,
    /// `None` outside of the cluster.
    pub node: Option<String>,
    /// Whether the host is the node itself, or a pod that shares the node's network namespace.
    pub is_node: bool,
}

/// An endpoint of a Service.
#[derive(Debug)]
pub struct Backend {
    pub address: IpAddr,
    pub node: Option<String>,
    pub ports: Vec<PortMapping>,
}

/// A Service port, and the endpoint port that it maps to.
#[derive(Clone, Debug)]
pub struct PortMapping {
    pub protocol: String,
    /// The Service's port.
    pub port: u16,
    /// The endpoint's port.
    pub target: u16,
}

impl End {
    /// The host itself, or the first endpoint of the Service.
    pub fn host(&self) -> Option<Host> {
        match self {
            Self::Host(host) => Some(host.clone()),
            Self::Service { backends, .. } => backends.first().map(|backend| Host {
                addresses: vec![backend.address],
                node: backend.node.clone(),
                is_node: false,
            }),
        }
    }
}

/// What an argument can name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Pod,
    Service,
    Either,
}

/// The daemon status fields that map addresses to nodes. Using them means that we need no
/// permission to read pods in all namespaces.
#[derive(Debug, Deserialize)]
struct Topology {
    node: String,
    pod_cidrs: Vec<IpNetwork>,
    endpoints: Vec<IpAddr>,
    peers: BTreeMap<String, Peer>,
}

#[derive(Debug, Deserialize)]
struct Peer {
    endpoint: Option<IpAddr>,
    pod_cidrs: Vec<IpNetwork>,
}

#[derive(Debug)]
pub struct Resolver<'a> {
    daemons: &'a Daemons,
    namespace: &'a str,
    topology: OnceCell<Topology>,
}

impl<'a> Resolver<'a> {
    /// `namespace` is the default for arguments that don't specify one.
    pub fn new(daemons: &'a Daemons, namespace: &'a str) -> Self {
        Self {
            daemons,
            namespace,
            topology: OnceCell::new(),
        }
    }

    /// Resolves an address or `[KIND/][NAMESPACE/]NAME`. Without a kind, a pod takes precedence
    /// over a Service of the same name.
    ///
    /// # Errors
    /// If there is no such object, or it cannot be read.
    pub async fn end(&self, text: &str) -> Result<End, Error> {
        // Try each form in turn. `by_name` reports the error if none matches.
        if let Ok(address) = text.parse() {
            return self.by_address(address).await;
        }
        let Some(subject) = text.parse::<Subject>().ok().filter(Subject::is_workload) else {
            return self.by_name(text).await;
        };
        let workload_error = match self.pod_of(subject).await {
            Ok(end) => return Ok(end),
            Err(error) => error,
        };
        // The prefix could also be a namespace named like a workload type. If that lookup fails
        // too, the user more likely meant the workload.
        self.by_name(text).await.map_err(|_| workload_error)
    }

    /// The first pod of a workload, such as `deploy/web`, that has an address and is not being
    /// deleted.
    async fn pod_of(&self, subject: Subject) -> Result<End, Error> {
        let namespace = subject.namespace.as_deref().unwrap_or(self.namespace);
        if !is_name(namespace) {
            return Err(Error::InvalidEnd(subject.to_string()));
        }
        let pods: Vec<Pod> = self.daemons.api.list(&pods_path(namespace), &[]).await?;
        let is_member = |Pod { metadata, .. }: &Pod| {
            let mut owners = metadata.owner_references.iter();
            metadata.deletion_timestamp.is_none()
                && owners.any(|owner| {
                    subject.names(&Workload::of_owner(
                        &owner.kind,
                        &owner.name,
                        &metadata.labels,
                    ))
                })
        };
        pods.into_iter()
            .filter(is_member)
            .find_map(pod_host)
            .map(End::Host)
            .ok_or_else(|| Error::UnknownEnd {
                kind: "running pod of",
                namespace: namespace.to_owned(),
                name: subject.to_string(),
            })
    }

    /// The pod or Service that `[KIND/][NAMESPACE/]NAME` names.
    async fn by_name(&self, text: &str) -> Result<End, Error> {
        let (kind, namespace, name) =
            parse(text, self.namespace).ok_or_else(|| Error::InvalidEnd(text.to_owned()))?;
        let api = &self.daemons.api;
        if kind != Kind::Service
            && let Some(pod) = api.get(&format!("{}/{name}", pods_path(namespace))).await?
        {
            let host = pod_host(pod).ok_or_else(|| Error::NoAddress(text.to_owned()))?;
            return Ok(End::Host(host));
        }
        let path = format!("/api/v1/namespaces/{namespace}/services/{name}");
        if kind != Kind::Pod
            && let Some(service) = api.get::<ApiService>(&path).await?
        {
            let key = service.metadata.key();
            let service = service.decode();
            return self
                .service(&key, &service, service.cluster_ips.to_vec())
                .await;
        }
        Err(Error::UnknownEnd {
            kind: match kind {
                Kind::Pod => "pod",
                Kind::Service => "Service",
                Kind::Either => "pod or Service",
            },
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        })
    }

    /// Like [`Resolver::end`], but resolves a Service to its first endpoint.
    ///
    /// # Errors
    /// As for [`Resolver::end`], or if the Service has no endpoint.
    pub async fn host(&self, text: &str) -> Result<Host, Error> {
        let host = self.end(text).await?.host();
        host.ok_or_else(|| Error::NoAddress(text.to_owned()))
    }

    /// Resolves `text` to a node name. If `text` contains a slash or is an address, it is looked up
    /// with [`Resolver::host`], and that host's node is returned.
    ///
    /// # Errors
    /// If the lookup fails, or the host is not on any node.
    pub async fn node(&self, text: &str) -> Result<String, Error> {
        // If there is no such node, `node/NAME` can still be a pod in a namespace called `node`.
        if let Some(name) = text.strip_prefix("node/")
            && self.is_node(name).await?
        {
            return Ok(name.to_owned());
        }
        // Some clouds name nodes by their addresses.
        let is_address = text.parse::<IpAddr>().is_ok() && !self.is_node(text).await?;
        if !text.contains('/') && !is_address {
            return Ok(text.to_owned());
        }
        let node = self.host(text).await?.node;
        node.ok_or_else(|| Error::NoNode(text.to_owned()))
    }

    /// Whether a node with this name has a daemon.
    async fn is_node(&self, name: &str) -> Result<bool, Error> {
        match self.daemons.on(name).await {
            Ok(_) => Ok(true),
            Err(Error::NoDaemon(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// The pod or node with this address, or else the Service, or else a host outside of the
    /// cluster.
    async fn by_address(&self, address: IpAddr) -> Result<End, Error> {
        let topology = self
            .topology
            .get_or_try_init(|| self.read_topology())
            .await?;
        let host = topology.host(address);
        if host.node.is_some() {
            return Ok(End::Host(host));
        }
        let services: Vec<ApiService> = self.daemons.api.list("/api/v1/services", &[]).await?;
        let mut services = services
            .into_iter()
            .map(|service| (service.metadata.key(), service.decode()));
        match services.find(|(_, service)| service.addresses().any(|own| own == address)) {
            Some((key, service)) => self.service(&key, &service, vec![address]).await,
            None => Ok(End::Host(host)),
        }
    }

    /// Asks any daemon for the addresses of all nodes.
    async fn read_topology(&self) -> Result<Topology, Error> {
        let daemon = self.daemons.any().await?;
        let arguments = ["status", "--json"].map(String::from);
        let output = self.daemons.output(&daemon, &arguments).await?;
        // A node that is not ready prints its status too, but with another exit code.
        if output.stdout.is_empty() {
            let message = String::from_utf8_lossy(&output.stderr);
            return Err(Error::Process(message.trim().to_owned()));
        }
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// Reads the EndpointSlices of a Service, and returns it as an end with these addresses.
    async fn service(
        &self,
        key: &Key,
        service: &Service,
        addresses: Vec<IpAddr>,
    ) -> Result<End, Error> {
        // A key always has the form `NAMESPACE/NAME`.
        let (namespace, name) = key.split_once('/').unwrap_or_default();
        let path = format!("/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices");
        let label = format!("kubernetes.io/service-name={name}");
        let selectors = [("labelSelector", label.as_str())];
        let slices = self.daemons.api.list(&path, &selectors).await?;
        Ok(End::Service {
            addresses,
            backends: backends(key, service, slices),
        })
    }
}

/// Splits `[KIND/][NAMESPACE/]NAME` into kind, namespace and name, with `namespace` as the default.
/// Returns `None` if a part is not a valid name.
fn parse<'a>(text: &'a str, namespace: &'a str) -> Option<(Kind, &'a str, &'a str)> {
    let (kind, rest) = match text.split_once('/') {
        Some(("po" | "pod" | "pods", rest)) => (Kind::Pod, rest),
        Some(("svc" | "service" | "services", rest)) => (Kind::Service, rest),
        _ => (Kind::Either, text),
    };
    let (namespace, name) = rest.split_once('/').unwrap_or((namespace, rest));
    (is_name(namespace) && is_name(name)).then_some((kind, namespace, name))
}

/// Converts a pod to a host, or returns `None` if it has no address. A terminated pod still lists
/// its addresses, but another pod may have taken them over.
fn pod_host(pod: Pod) -> Option<Host> {
    let addresses: Vec<IpAddr> = pod
        .status
        .pod_ips
        .iter()
        .filter_map(|entry| entry.ip)
        .collect();
    (!addresses.is_empty() && !pod.has_ended()).then_some(Host {
        addresses,
        node: pod.spec.node_name,
        is_node: pod.spec.host_network,
    })
}

/// The usable endpoints of a Service in both families, sorted by address.
fn backends(key: &Key, service: &Service, slices: Vec<ApiSlice>) -> Vec<Backend> {
    // The store chooses the endpoints as a daemon does.
    let mut store = Store::default();
    for slice in slices {
        store.set_slice(slice.metadata.key(), slice.decode().map(Arc::new));
    }
    // `usable_endpoints` only looks at the address's family.
    let families: [IpAddr; 2] = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
    let mut backends = Vec::new();
    for (slice, endpoint) in families
        .into_iter()
        .flat_map(|any| store.usable_endpoints(key, any))
    {
        let mappings = slice.ports.iter().filter_map(|target| {
            let own = service
                .ports
                .iter()
                .find(|own| own.port.name == target.name)?;
            Some(PortMapping {
                port: own.port.number,
                protocol: target.protocol.to_string(),
                target: target.number,
            })
        });
        backends.push(Backend {
            address: endpoint.address,
            node: endpoint.node.as_deref().map(Into::into),
            ports: mappings.collect(),
        });
    }
    backends.sort_by_key(|backend| backend.address);
    backends
}

impl Topology {
    /// The host with this address. Its node is the first one that either has the address itself or
    /// has it in a pod CIDR.
    fn host(&self, address: IpAddr) -> Host {
        let contains = |cidrs: &[IpNetwork]| cidrs.iter().any(|cidr| cidr.contains(address));
        let on_node = |name: &str, is_node| Host {
            addresses: vec![address],
            node: Some(name.to_owned()),
            is_node,
        };
        let is_own_address = self.endpoints.contains(&address);
        if is_own_address || contains(&self.pod_cidrs) {
            return on_node(&self.node, is_own_address);
        }
        for (name, peer) in &self.peers {
            let is_peer_address = peer.endpoint == Some(address);
            if is_peer_address || contains(&peer.pod_cidrs) {
                return on_node(name, is_peer_address);
            }
        }
        Host {
            addresses: vec![address],
            node: None,
            is_node: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn arguments_have_an_optional_kind_and_namespace() {
        for (text, expected) in [
            ("web", (Kind::Either, "own", "web")),
            ("shop/web", (Kind::Either, "shop", "web")),
            ("pod/web-0.a", (Kind::Pod, "own", "web-0.a")),
            ("svc/web", (Kind::Service, "own", "web")),
            ("service/shop/web", (Kind::Service, "shop", "web")),
            ("pod/svc/web", (Kind::Pod, "svc", "web")),
        ] {
            assert_eq!(parse(text, "own"), Some(expected));
        }
        for text in [
            "",
            "pod/",
            "a/b/c",
            "a/..",
            "/run/netns/a",
            "a?watch=1",
            "A",
        ] {
            assert_eq!(parse(text, "own"), None, "{text}");
        }
    }

    #[test]
    fn addresses_belong_to_the_node_with_their_cidr() {
        let topology: Topology = from_value(json!({
            "node": "n1", "pod_cidrs": ["10.1.1.0/24"], "endpoints": ["192.0.2.1"],
            "peers": {"n2": {"endpoint": "192.0.2.2", "pod_cidrs": ["10.1.2.0/24", "fd00:2::/64"]}},
        }))
        .unwrap();
        for (address, node, is_node) in [
            ("10.1.1.5", Some("n1"), false),
            ("192.0.2.1", Some("n1"), true),
            ("fd00:2::5", Some("n2"), false),
            ("192.0.2.2", Some("n2"), true),
            ("198.51.100.1", None, false),
        ] {
            let host = topology.host(address.parse().unwrap());
            assert_eq!((host.node.as_deref(), host.is_node), (node, is_node));
        }
    }

    #[test]
    fn backends_are_the_ready_endpoints_with_their_own_ports() {
        let service: ApiService =
            from_value(json!({"spec": {"ports": [{"name": "http", "port": 80}]}})).unwrap();
        let slices = json!([{"endpoints": null, "ports": null}, {
            "metadata": {"namespace": "x", "labels": {"kubernetes.io/service-name": "web", "service.kubernetes.io/headless": ""}},
            "addressType": "IPv4",
            "ports": [{"name": "http", "protocol": "TCP", "port": 8080}],
            "endpoints": [
                {"addresses": ["10.1.1.5"], "conditions": {"ready": false}},
                {"addresses": ["10.1.2.5"], "nodeName": "n2"},
            ],
        }]);
        let [backend] = &backends(
            &"x/web".into(),
            &service.decode(),
            from_value(slices).unwrap(),
        )[..] else {
            panic!("not one backend");
        };
        assert_eq!(backend.node.as_deref(), Some("n2"));
        assert_eq!((backend.ports[0].port, backend.ports[0].target), (80, 8080));
    }
}
