//! Chooses the peers for an end that is not a pod. The observed address is often just one of
//! several interchangeable addresses.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use ipnetwork::IpNetwork;

use super::permissions::Peer;
use crate::cluster_facts::ClusterFacts;
use crate::end::{End, Pod};
use crate::flow::Flow;
use crate::objects::Objects;

#[derive(Debug)]
pub struct Hosts<'a> {
    pod_cidrs: &'a [IpNetwork],
    facts: &'a ClusterFacts,
    /// The addresses of all nodes outside of the pod network.
    nodes: Peer,
    api_servers: Peer,
    /// Where the returned peers allow more than was observed.
    pub notes: BTreeSet<&'static str>,
}

impl<'a> Hosts<'a> {
    pub fn new(objects: &'a Objects, facts: &'a ClusterFacts) -> Self {
        let is_in_pod_network =
            |address: &IpAddr| objects.pod_cidrs.iter().any(|cidr| cidr.contains(*address));
        let nodes = objects
            .nodes
            .iter()
            .flat_map(|node| node.addresses.iter().copied())
            .filter(|address| !is_in_pod_network(address));
        let api_servers = facts.api_servers.iter().map(SocketAddr::ip);
        Self {
            pod_cidrs: &objects.pod_cidrs,
            facts,
            nodes: Peer::Addresses(nodes.collect()),
            api_servers: Peer::Addresses(api_servers.collect()),
            notes: BTreeSet::new(),
        }
    }

    /// Whether the end has a pod address, even if the pod is unknown.
    pub fn is_in_pod_network(&self, end: &End) -> bool {
        !end.is_node
            && (end.node.is_some() || self.pod_cidrs.iter().any(|cidr| cidr.contains(end.address)))
    }

    /// The egress peers for a flow's server: its address, plus all API servers or all nodes if it
    /// is one of them. May add a note.
    pub fn choose_servers(&mut self, flow: &Flow) -> Vec<Peer> {
        let address = flow.server.address;
        let is_api_endpoint = |port| {
            self.facts
                .api_servers
                .contains(&SocketAddr::new(address, port))
        };
        let is_api_server = flow.is_to_api_service() || flow.port.is_some_and(is_api_endpoint);
        let mut peers = Vec::new();
        if is_api_server {
            peers.push(self.api_servers.clone());
        } else if flow.server.is_node {
            peers.push(self.use_all_nodes());
        }
        peers.push(Peer::at(address));
        peers
    }

    /// The ingress peers for a flow's client. `source` is the client as the `server` pod sees it.
    /// May add a note.
    pub fn choose_clients(&mut self, flow: &Flow, source: &End, server: &Pod) -> Vec<Peer> {
        let entrances = || {
            self.facts.entrances.iter().filter(|entrance| {
                flow.port
                    .is_some_and(|port| entrance.leads_to(server, port))
            })
        };
        // A node port, a load balancer or an external address leads to the port.
        let is_exposed = entrances().any(|entrance| !entrance.is_behind_ingress);
        // A Service, a host port or an Ingress leads to the port.
        let is_published = flow.service.is_some() || entrances().next().is_some();
        // The clients of such a port change, so the rule allows all of them. A node that uses a
        // Service or a host port is no reason to open the port that far.
        if is_exposed || (is_published && !source.is_node) {
            self.notes.insert("the ports of NodePorts, load balancers, host ports and Ingresses are open to all clients outside of the pod network");
            return vec![Peer::Outside];
        }
        if flow.is_from_own_node() {
            // A node may always reach its own pods, so kubelet needs no rule. A published port
            // needs all nodes, though, because its clients stay put when the pod moves to another
            // node.
            return if is_published {
                vec![self.use_all_nodes()]
            } else {
                Vec::new()
            };
        }
        let mut peers = vec![Peer::at(source.address)];
        if source.is_node {
            peers.push(self.use_all_nodes());
        }
        let is_api_server = self
            .facts
            .api_servers
            .iter()
            .any(|server| server.ip() == source.address);
        if is_api_server {
            peers.push(self.api_servers.clone());
        }
        peers
    }

    /// Returns the peer for all nodes, and adds a note that it won't cover future nodes.
    fn use_all_nodes(&mut self) -> Peer {
        self.notes.insert("a rule for a node has the addresses of all present nodes: use their network if you will add nodes");
        self.nodes.clone()
    }
}
