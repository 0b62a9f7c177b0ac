//! Learns from allowed flows what the workloads of a namespace need.
//!
//! A flow gives its client an egress permission and its server an ingress permission, each only if
//! that pod is in the namespace. A server with a domain name is recorded by that name instead of
//! its address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use policy::{Direction, Protocol, domain_name};

use super::catalog::Catalog;
use super::domains::Names;
use super::hosts::Hosts;
use super::permissions::{Peer, Permissions, Ports};
use super::selector::Selector;
use crate::end::{End, Pod, Workload};
use crate::flow::Flow;
use crate::objects::CurrentPods;
use crate::wording::list;
use crate::workload::Group;

/// Where kubeadm, k3s and the large clouds run the cluster's DNS server.
pub const DNS_NAMESPACE: &str = "kube-system";
pub const DNS_LABEL: (&str, &str) = ("k8s-app", "kube-dns");
const DNS_PORT: u16 = 53;

/// The needs of the workloads that have the same selector.
#[derive(Debug, Default)]
pub struct Needs {
    pub workloads: BTreeSet<Workload>,
    pub ingress: Permissions,
    /// The egress permissions, without the one for the cluster's DNS server.
    pub egress: Permissions,
    pub domains: Names,
}

/// Collects the needs of the workloads of one namespace.
#[derive(Debug)]
pub struct Learner<'a> {
    namespace: &'a str,
    pods: &'a CurrentPods<'a>,
    hosts: Hosts<'a>,
    catalog: Catalog,
    needs: BTreeMap<Arc<Selector>, Needs>,
    /// Clients and servers of flows with a protocol that has no ports.
    without_ports: BTreeSet<(Group, Group)>,
    /// Addresses in the pod network that no selector matches.
    left_out: BTreeSet<IpAddr>,
}

impl<'a> Learner<'a> {
    pub fn new(
        namespace: &'a str,
        pods: &'a CurrentPods<'a>,
        hosts: Hosts<'a>,
        catalog: Catalog,
    ) -> Self {
        Self {
            namespace,
            pods,
            hosts,
            catalog,
            needs: BTreeMap::new(),
            without_ports: BTreeSet::new(),
            left_out: BTreeSet::new(),
        }
    }

    /// If `pod` is a DNS server in this namespace, opens its DNS port to all clients. It must also
    /// answer pods that have not queried it yet.
    pub fn learn_dns_server(&mut self, pod: &Pod) {
        if self.is_own(pod) {
            self.register_workload(pod)
                .ingress
                .allow(Peer::Any, Ports::dns(DNS_PORT));
        }
    }

    /// Adds the permissions that an allowed flow needs.
    pub fn learn(&mut self, flow: &'a Flow) {
        let Some(ports) = ports(flow) else {
            return;
        };
        // All pods may use the cluster's DNS server anyway.
        let server = self.pods.of(&flow.server);
        if server.is_some_and(|pod| is_dns_server(pod)) && ports == Ports::dns(DNS_PORT) {
            return;
        }
        // The server's rules see the node that masquerades, and not the client.
        let source = flow.masqueraded_by.as_deref().unwrap_or(&flow.client);
        self.learn_direction(flow, Direction::Egress, &flow.client, &flow.server, &ports);
        self.learn_direction(flow, Direction::Ingress, &flow.server, source, &ports);
    }

    /// Allows the flow between `own` and `other` in one direction, if `own` is a pod in the
    /// namespace.
    fn learn_direction(
        &mut self,
        flow: &Flow,
        direction: Direction,
        own: &'a End,
        other: &'a End,
        ports: &Ports,
    ) {
        let Some(pod) = self.pods.of(own).filter(|pod| self.is_own(pod)) else {
            return;
        };
        // Only servers outside the cluster have domain names, so this must be the client's egress.
        if let Some(names) = usable_domain_names(flow) {
            let port = Protocol::from_number(flow.protocol).zip(flow.port);
            let at_port = self.register_workload(pod).domains.entry(port).or_default();
            at_port.extend(names.iter().cloned());
            return;
        }
        for peer in self.choose_peers(flow, direction, pod, other) {
            if *ports == Ports::All {
                self.without_ports
                    .insert((Group::of(&flow.client), Group::of(&flow.server)));
            }
            let needs = self.register_workload(pod);
            match direction {
                Direction::Ingress => needs.ingress.allow(peer, ports.clone()),
                Direction::Egress => needs.egress.allow(peer, ports.clone()),
            }
        }
    }

    /// Returns the needs by selector, and the notes for the user.
    pub fn finish(self) -> (BTreeMap<Arc<Selector>, Needs>, Vec<String>) {
        let mut notes = Vec::from_iter(self.catalog.notes);
        if !self.without_ports.is_empty() {
            let pairs = self.without_ports.iter();
            notes.push(format!(
                "{}: all ports are allowed, because no narrower rule allows a protocol without ports, such as ICMP",
                list(pairs.map(|(client, server)| format!("{client} -> {server}")))
            ));
        }
        if !self.left_out.is_empty() {
            notes.push(format!(
                "{}: their connections are left out, because no pod of Kubernetes is known for them, and such addresses are reused",
                list(&self.left_out)
            ));
        }
        notes.extend(self.hosts.notes.into_iter().map(str::to_owned));
        (self.needs, notes)
    }

    fn is_own(&self, pod: &Pod) -> bool {
        pod.namespace.as_deref() == Some(self.namespace)
    }

    /// Registers the workload of a pod, and returns the needs of its selector.
    fn register_workload(&mut self, pod: &Pod) -> &mut Needs {
        let needs = self
            .needs
            .entry(self.catalog.choose_selector(pod))
            .or_default();
        needs.workloads.insert(Workload::of_pod(pod));
        needs
    }

    /// The peers that represent `other` in a rule for the pod `own`. An unknown pod's address gets
    /// no peer, and is noted as left out.
    fn choose_peers(
        &mut self,
        flow: &Flow,
        direction: Direction,
        own: &Pod,
        other: &'a End,
    ) -> Vec<Peer> {
        if let Some(pod) = self.pods.of(other) {
            return vec![Peer::Pods {
                namespace: pod.namespace.clone().unwrap_or_default(),
                selector: self.catalog.choose_selector(pod),
            }];
        }
        if self.hosts.is_in_pod_network(other) {
            self.left_out.insert(other.address);
            return Vec::new();
        }
        match direction {
            Direction::Ingress => self.hosts.choose_clients(flow, other, own),
            Direction::Egress => self.hosts.choose_servers(flow),
        }
    }
}

/// The names that the client resolved to the server, provided there are some and all are valid in a
/// rule.
fn usable_domain_names(flow: &Flow) -> Option<&[Arc<str>]> {
    let names = flow.dns.as_ref()?.names.as_slice();
    let are_usable = !names.is_empty() && names.iter().all(|name| domain_name(name).is_some());
    are_usable.then_some(names)
}

/// What each pod needs for DNS. `caches` are the addresses of a node-local cache.
pub fn dns(caches: &[IpAddr]) -> Permissions {
    let (key, value) = DNS_LABEL;
    let server = Peer::Pods {
        namespace: DNS_NAMESPACE.into(),
        selector: Arc::new(Selector::of_label(key, value)),
    };
    let mut permissions = Permissions::default();
    for peer in caches.iter().copied().map(Peer::at).chain([server]) {
        permissions.allow(peer, Ports::dns(DNS_PORT));
    }
    permissions
}

pub fn is_dns_server(pod: &Pod) -> bool {
    let (key, value) = DNS_LABEL;
    pod.namespace.as_deref() == Some(DNS_NAMESPACE)
        && pod.labels.get(key).is_some_and(|found| found == value)
}

/// The ports that a rule must allow for a flow; `None` for port 0, on which nothing can listen.
fn ports(flow: &Flow) -> Option<Ports> {
    let Some(protocol) = Protocol::from_number(flow.protocol) else {
        return Some(Ports::All);
    };
    let port = flow.port.filter(|port| *port != 0)?;
    // The DNS Service can lead to another port of its pods.
    let requested = flow.service.as_ref().map(|service| service.port);
    let is_dns = protocol != Protocol::Sctp && (port == DNS_PORT || requested == Some(DNS_PORT));
    Some(if is_dns {
        Ports::dns(port)
    } else {
        Ports::Listed([(protocol, port)].into())
    })
}
