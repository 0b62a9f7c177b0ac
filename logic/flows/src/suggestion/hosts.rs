//! The peers for an end that is no pod. The observed address is often one of many that can take its place.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use ipnetwork::IpNetwork;

use super::permissions::Peer;
use crate::end::{End, Pod};
use crate::flow::Flow;
use crate::objects::Objects;
use crate::surroundings::Surroundings;

#[derive(Debug)]
pub struct Hosts<'a> {
    pod_cidrs: &'a [IpNetwork],
    surroundings: &'a Surroundings,
    /// The addresses of all nodes outside of the pod network.
    nodes: Peer,
    api_servers: Peer,
    pub notes: BTreeSet<&'static str>,
}

impl<'a> Hosts<'a> {
    pub fn new(objects: &'a Objects, surroundings: &'a Surroundings) -> Self {
        let nodes = objects
            .nodes
            .iter()
            .flat_map(|node| node.addresses.iter().copied());
        Self {
            pod_cidrs: &objects.pod_cidrs,
            surroundings,
            nodes: Peer::Addresses(
                nodes
                    .filter(|address| !objects.pod_cidrs.iter().any(|cidr| cidr.contains(*address)))
                    .collect(),
            ),
            api_servers: Peer::Addresses(
                surroundings
                    .api_servers
                    .iter()
                    .map(SocketAddr::ip)
                    .collect(),
            ),
            notes: BTreeSet::new(),
        }
    }

    pub fn is_in_pod_network(&self, end: &End) -> bool {
        !end.is_node
            && (end.node.is_some() || self.pod_cidrs.iter().any(|cidr| cidr.contains(end.address)))
    }

    pub fn servers(&mut self, flow: &Flow) -> Vec<Peer> {
        let End {
            address, is_node, ..
        } = flow.server;
        let is_api = flow.is_to_api_service()
            || flow.port.is_some_and(|port| {
                self.surroundings
                    .api_servers
                    .contains(&(address, port).into())
            });
        let others = if is_api {
            Some(self.api_servers.clone())
        } else {
            is_node.then(|| self.all_nodes())
        };
        others.into_iter().chain([Peer::at(address)]).collect()
    }

    /// `source` is the client as `server` sees it.
    pub fn clients(&mut self, flow: &Flow, source: &End, server: &Pod) -> Vec<Peer> {
        let entrances = self.surroundings.entrances.iter().filter(|entrance| {
            flow.port
                .is_some_and(|port| entrance.leads_to(server, port))
        });
        let is_behind_ingress = entrances.map(|entrance| entrance.is_behind_ingress).min();
        if is_behind_ingress == Some(false)
            || !source.is_node && (is_behind_ingress.is_some() || flow.service.is_some())
        {
            self.notes.insert("the ports of NodePorts, load balancers, host ports and Ingresses are open to all clients outside of the pod network");
            return vec![Peer::Outside];
        }
        if flow.is_from_own_node() {
            // Unlike kubelet, these clients do not move with the pod.
            return Vec::from_iter(
                (flow.service.is_some() || is_behind_ingress.is_some()).then(|| self.all_nodes()),
            );
        }
        let is_api = self
            .surroundings
            .api_servers
            .iter()
            .any(|server| server.ip() == source.address);
        let peers = [
            Some(Peer::at(source.address)),
            source.is_node.then(|| self.all_nodes()),
            is_api.then(|| self.api_servers.clone()),
        ];
        peers.into_iter().flatten().collect()
    }

    fn all_nodes(&mut self) -> Peer {
        self.notes.insert("a rule for a node has the addresses of all present nodes: use their network if you will add nodes");
        self.nodes.clone()
    }
}
