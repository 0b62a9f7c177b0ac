//! A cluster's flows grouped by workload, for the map on the status page. The map's size is bounded
//! regardless of the number of flows.
//!
//! Each end of a flow becomes a *vertex*: a box on the map. The flows with the same two vertices
//! and verdict become one *connection*, which lists its most recent ports. Unanswered flows get a
//! connection of their own.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;

use jiff::Timestamp;
use serde::Serialize;

use crate::end::End;
use crate::flow::{Flow, Reason, Verdict};
use crate::listing::{Coverage, Listing, MissingNode};
use crate::workload::Group;

const MAX_CONNECTIONS: usize = 5000;
/// The maximum number of ports of one connection.
const MAX_PORTS: usize = 16;
/// The maximum number of vertices for each role other than pods and nodes. Further addresses share
/// one box, so that a crawler or a public server does not fill the map.
const MAX_ADDRESSES: usize = 100;
const DNS_PORT: u16 = 53;
const OTHER_ADDRESSES: &str = "other addresses";

/// Who has connected to whom.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Map {
    workloads: Vec<Vertex>,
    /// Refused ones first, and then the most recent.
    connections: Vec<Connection>,
    /// The number of connections beyond [`MAX_CONNECTIONS`].
    omitted: usize,
    nodes: Vec<Coverage>,
    missing: Vec<MissingNode>,
}

/// A workload, a node or an address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Vertex {
    role: Role,
    namespace: Option<Arc<str>>,
    kind: Option<Arc<str>>,
    name: Arc<str>,
    /// The number of this vertex's pods that appear in the flows, including deleted pods.
    pods: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
enum Role {
    Pods,
    Node,
    /// An address in a pod CIDR.
    Unnamed,
    Outside,
    Api,
}

/// The flows with the same verdict from one vertex to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Connection {
    /// An index into [`Map::workloads`].
    client: usize,
    server: usize,
    verdict: Verdict,
    /// Whether the flows are allowed TCP connections that the server never accepted.
    unanswered: bool,
    count: u64,
    last: Timestamp,
    /// The most recently used ports.
    ports: Vec<PortSummary>,
    /// The number of ports beyond [`MAX_PORTS`].
    more_ports: usize,
}

/// A connection's flows to one port. The Service, masquerading and reason come from the most recent
/// flow.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct PortSummary {
    protocol: u8,
    port: Option<u16>,
    service: Option<String>,
    /// The node whose address the server saw instead of the client's.
    masqueraded_by: Option<String>,
    reason: Reason,
    /// Whether all flows are allowed kubelet probes or DNS queries.
    routine: bool,
    count: u64,
    first: Timestamp,
    last: Timestamp,
}

impl Map {
    /// Aggregates the flows by [`Group`]. `names_port` is the port of the nodes' DNS servers, if
    /// they run any.
    pub fn of(listing: &Listing, names_port: Option<u16>) -> Self {
        let mut vertices = Vertices::default();
        let mut edges = group_flows(listing, &mut vertices);
        let omitted = edges.len().saturating_sub(MAX_CONNECTIONS);
        edges.truncate(MAX_CONNECTIONS);
        // Vertices are numbered in the order of the edges, so those that only omitted edges use are
        // last.
        let last_used = edges.iter().map(|edge| edge.client.max(edge.server)).max();
        vertices
            .all
            .truncate(last_used.map_or(0, |index| index + 1));
        Self {
            workloads: vertices.all,
            connections: edges
                .iter()
                .filter_map(|edge| {
                    Connection::new(edge.client, edge.server, &edge.flows, names_port)
                })
                .collect(),
            omitted,
            nodes: listing.nodes.clone(),
            missing: listing.missing.clone(),
        }
    }
}

/// The flows that become one [`Connection`].
struct Edge<'a> {
    /// The index of the client's vertex.
    client: usize,
    /// The index of the server's vertex.
    server: usize,
    /// The most recent first.
    flows: Vec<&'a Flow>,
}

/// Groups the flows by their vertices and their verdict, and adds the vertices. Refused edges come
/// first, and then the most recent.
fn group_flows<'a>(listing: &'a Listing, vertices: &mut Vertices<'a>) -> Vec<Edge<'a>> {
    let mut flows: Vec<_> = listing.flows.iter().collect();
    // `Refused` is the greater verdict, so the reversed order has it first.
    flows.sort_by_key(|flow| Reverse((flow.verdict, flow.last)));
    // Treat the endpoints of `default/kubernetes` as API servers even for clients that connect to
    // them directly.
    let endpoint = |flow: &Flow| (flow.server.address, flow.port);
    let api_servers: HashSet<_> = listing
        .flows
        .iter()
        .filter(|flow| flow.is_to_api_service())
        .map(endpoint)
        .collect();
    let mut positions: HashMap<_, usize> = HashMap::new();
    let mut edges: Vec<Edge<'a>> = Vec::new();
    for flow in flows {
        let client = vertices.add_end(Group::of(&flow.client), &flow.client);
        let server = if api_servers.contains(&endpoint(flow)) {
            vertices.add_api_server()
        } else {
            vertices.add_end(Group::of_server(flow), &flow.server)
        };
        let key = (client, server, flow.verdict, flow.unanswered);
        if let Some(&position) = positions.get(&key) {
            edges[position].flows.push(flow);
        } else {
            positions.insert(key, edges.len());
            edges.push(Edge {
                client,
                server,
                flows: vec![flow],
            });
        }
    }
    edges
}

/// The vertices in the order of their first use.
#[derive(Default)]
struct Vertices<'a> {
    all: Vec<Vertex>,
    indices: HashMap<Group, usize>,
    /// The number of vertices by role.
    counts: HashMap<Role, usize>,
    /// The indices of the vertices for [`OTHER_ADDRESSES`] and for the API server.
    others: HashMap<Role, usize>,
    /// The pods that have been counted: the index of the vertex, and the UID.
    pods: HashSet<(usize, &'a str)>,
}

impl<'a> Vertices<'a> {
    /// Returns the index of the vertex for `group`, adding it if needed. Counts the end's pod
    /// unless it has already been counted.
    fn add_end(&mut self, group: Group, end: &'a End) -> usize {
        let index = match self.indices.get(&group) {
            Some(index) => *index,
            None => self.add_group(group),
        };
        if let Some(pod) = &end.pod {
            let is_new = self.pods.insert((index, &pod.uid));
            if is_new {
                self.all[index].pods += 1;
            }
        }
        index
    }

    /// Returns the index of the single vertex for all API servers, adding it if needed.
    fn add_api_server(&mut self) -> usize {
        self.add_shared(Role::Api, "API server")
    }

    /// Returns the index of the shared vertex for this role, adding it if needed.
    fn add_shared(&mut self, role: Role, name: &str) -> usize {
        if let Some(index) = self.others.get(&role) {
            return *index;
        }
        let index = self.all.len();
        self.all.push(Vertex::named(role, name.into()));
        self.others.insert(role, index);
        index
    }

    /// Adds the vertex for a new group, and returns its index. Addresses beyond [`MAX_ADDRESSES`]
    /// share one vertex.
    fn add_group(&mut self, group: Group) -> usize {
        let vertex = Vertex::of(&group);
        let count = self.counts.entry(vertex.role).or_default();
        let is_unlimited = matches!(vertex.role, Role::Pods | Role::Node);
        if !is_unlimited && *count >= MAX_ADDRESSES {
            return self.add_shared(vertex.role, OTHER_ADDRESSES);
        }
        *count += 1;
        let index = self.all.len();
        self.indices.insert(group, index);
        self.all.push(vertex);
        index
    }
}

impl Vertex {
    fn named(role: Role, name: Arc<str>) -> Self {
        Self {
            role,
            namespace: None,
            kind: None,
            name,
            pods: 0,
        }
    }

    fn of(group: &Group) -> Self {
        let named = Self::named;
        match group {
            Group::Workload {
                namespace,
                workload,
            } => Self {
                namespace: namespace.clone(),
                kind: Some(Arc::clone(&workload.kind)),
                ..named(Role::Pods, Arc::clone(&workload.name))
            },
            Group::Domain(name) => named(Role::Outside, Arc::clone(name)),
            Group::Node(name) => named(Role::Node, Arc::clone(name)),
            Group::UnknownPod(address) => named(Role::Unnamed, address.to_string().into()),
            Group::Outside(address) => named(Role::Outside, address.to_string().into()),
        }
    }
}

impl Connection {
    /// Summarises the flows between two vertices; `None` if `flows` is empty. `flows` must be
    /// sorted most recent first.
    fn new(client: usize, server: usize, flows: &[&Flow], names_port: Option<u16>) -> Option<Self> {
        let latest = flows.first()?;
        let mut ports = BTreeMap::new();
        for flow in flows {
            ports
                .entry((flow.port, flow.protocol))
                .and_modify(|port: &mut PortSummary| port.add(flow, names_port))
                .or_insert_with(|| PortSummary::of(flow, names_port));
        }
        let mut ports: Vec<_> = ports.into_values().collect();
        let more_ports = ports.len().saturating_sub(MAX_PORTS);
        // Keep the most recently used ports, then sort them by number for display.
        ports.sort_by_key(|port| Reverse(port.last));
        ports.truncate(MAX_PORTS);
        ports.shrink_to_fit();
        ports.sort_by_key(|port| (port.port, port.protocol));
        let counts = flows.iter().map(|flow| flow.count);
        Some(Self {
            client,
            server,
            verdict: latest.verdict,
            unanswered: latest.unanswered,
            count: counts.fold(0, u64::saturating_add),
            last: latest.last,
            ports,
            more_ports,
        })
    }
}

impl PortSummary {
    fn of(flow: &Flow, names_port: Option<u16>) -> Self {
        let service = flow.service.as_ref().map(|service| match &service.name {
            Some(name) => format!("{name}:{}", service.port),
            None => SocketAddr::new(service.address, service.port).to_string(),
        });
        Self {
            protocol: flow.protocol,
            port: flow.port,
            service,
            masqueraded_by: flow.masqueraded_by.as_ref().map(ToString::to_string),
            reason: flow.reason.clone(),
            routine: is_routine(flow, names_port),
            count: flow.count,
            first: flow.first,
            last: flow.last,
        }
    }

    /// Adds a flow that is no newer than the one this summary was created from.
    fn add(&mut self, earlier: &Flow, names_port: Option<u16>) {
        self.count = self.count.saturating_add(earlier.count);
        self.routine &= is_routine(earlier, names_port);
        self.first = self.first.min(earlier.first);
    }
}

/// Whether the flow is an allowed kubelet probe or DNS query.
fn is_routine(flow: &Flow, names_port: Option<u16>) -> bool {
    let service_port = flow.service.as_ref().map(|service| service.port);
    let is_to_kubernetes_pod = flow
        .server
        .pod
        .as_ref()
        .is_some_and(|pod| pod.namespace.is_some());
    let is_probe = flow.is_from_own_node() && flow.service.is_none() && is_to_kubernetes_pod;
    // Docker's containers send their queries straight to this port.
    let is_to_names_port = flow.server.is_node && names_port.is_some() && flow.port == names_port;
    let is_dns = is_to_names_port || flow.port == Some(DNS_PORT) || service_port == Some(DNS_PORT);
    flow.verdict == Verdict::Allowed && (is_probe || is_dns)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::end::{Pod, Workload};

    fn host(number: usize) -> End {
        End {
            address: Ipv4Addr::from(u32::try_from(number).unwrap()).into(),
            is_node: false,
            node: None,
            pod: None,
        }
    }

    fn pod(namespace: &str, workload: &str, replica: usize) -> End {
        let name: Arc<str> = format!("{workload}-{replica}").into();
        let pod = Pod {
            uid: format!("{namespace}/{name}").into(),
            namespace: Some(namespace.into()),
            name,
            workload: Some(Workload {
                kind: "Deployment".into(),
                name: workload.into(),
            }),
            labels: Arc::default(),
            ports: Arc::default(),
        };
        End {
            node: Some("n1".into()),
            pod: Some(Arc::new(pod)),
            ..host(replica)
        }
    }

    fn time(second: usize) -> Timestamp {
        Timestamp::from_second(second.try_into().unwrap()).unwrap()
    }

    /// The policy is named after the time.
    fn flow(client: End, server: End, port: usize, verdict: Verdict, second: usize) -> Flow {
        Flow {
            client,
            server,
            protocol: 6,
            port: port.try_into().ok(),
            service: None,
            masqueraded_by: None,
            unanswered: false,
            dns: None,
            verdict,
            reason: Reason {
                ingress: vec![second.to_string().into()],
                ..Reason::default()
            },
            count: 2,
            first: time(second),
            last: time(second),
        }
    }

    fn map(flows: impl IntoIterator<Item = Flow>) -> Map {
        let listing = Listing {
            flows: flows.into_iter().collect(),
            ..Listing::default()
        };
        Map::of(&listing, Some(7954))
    }

    #[test]
    fn queries_to_the_names_port_of_a_node_are_routine() {
        let node = End {
            is_node: true,
            node: Some("n1".into()),
            ..host(1)
        };
        let is_routine = |server, port| {
            let map = map([flow(
                pod("shop", "web", 0),
                server,
                port,
                Verdict::Allowed,
                1,
            )]);
            map.connections[0].ports[0].routine
        };
        assert!(is_routine(node.clone(), 7954));
        assert!(!is_routine(node, 22));
        assert!(!is_routine(pod("shop", "db", 0), 7954));
    }

    #[test]
    fn replicas_are_one_workload_with_the_last_reason() {
        let (web, db) = (|n| pod("shop", "web", n), || pod("shop", "db", 0));
        let map = map([
            flow(web(1), db(), 22, Verdict::Refused, 1),
            flow(web(1), db(), 80, Verdict::Allowed, 2),
            flow(pod("test", "web", 1), db(), 80, Verdict::Allowed, 3),
            flow(web(2), db(), 80, Verdict::Allowed, 4),
        ]);
        let pods = map.workloads.iter().map(|one| (&*one.name, one.pods));
        assert!(pods.eq([("web", 2), ("db", 1), ("web", 1)]));
        let connections = map.connections.iter();
        let connections = connections.map(|one| (one.client, one.server, one.verdict, one.count));
        assert!(connections.eq([
            (0, 1, Verdict::Refused, 2),
            (0, 1, Verdict::Allowed, 4),
            (2, 1, Verdict::Allowed, 2),
        ]));
        let port = &map.connections[1].ports[0];
        assert_eq!((port.count, port.first, port.last), (4, time(2), time(4)));
        assert_eq!(port.reason.ingress, ["4".into()]);
    }

    #[test]
    fn unanswered_ports_are_not_merged_with_working_ones() {
        let to_port = |port| flow(pod("shop", "web", 0), host(0), port, Verdict::Allowed, port);
        let unanswered = Flow {
            unanswered: true,
            ..to_port(81)
        };
        let map = map([to_port(80), unanswered]);
        let connections = map.connections.iter();
        let ports = connections.map(|one| (one.ports[0].port, one.unanswered));
        assert!(ports.eq([(Some(81), true), (Some(80), false)]));
    }

    #[test]
    fn scans_of_ports_and_addresses_are_bounded_and_counted() {
        let scanner = || pod("shop", "scanner", 0);
        let ports = (0..1000).map(|n| flow(scanner(), host(0), n, Verdict::Refused, n));
        let addresses = (1..1000).map(|n| flow(scanner(), host(n), 80, Verdict::Allowed, n));
        let map = map(ports.chain(addresses));
        assert_eq!(map.workloads.len(), MAX_ADDRESSES + 2);
        assert_eq!(&*map.workloads[MAX_ADDRESSES + 1].name, OTHER_ADDRESSES);
        let scan = &map.connections[0];
        assert_eq!(scan.ports.len(), MAX_PORTS);
        assert_eq!(scan.ports[MAX_PORTS - 1].port, Some(999));
        assert_eq!(scan.more_ports, 1000 - MAX_PORTS);
        let counts = map.connections.iter().map(|connection| connection.count);
        assert_eq!(counts.sum::<u64>(), 2 * 1999);
    }

    #[test]
    fn a_full_map_keeps_refused_and_recent_connections() {
        let map = map((0..MAX_CONNECTIONS + 10).map(|n| {
            let verdict = [Verdict::Refused, Verdict::Allowed][n.min(1)];
            flow(pod("shop", &n.to_string(), 0), host(0), 80, verdict, n)
        }));
        assert_eq!((map.connections.len(), map.omitted), (MAX_CONNECTIONS, 10));
        assert_eq!(map.workloads.len(), MAX_CONNECTIONS + 1);
        assert_eq!(map.connections[0].verdict, Verdict::Refused);
        assert_eq!(map.connections[MAX_CONNECTIONS - 1].last, time(11));
    }
}
