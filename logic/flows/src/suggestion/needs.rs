//! Learns from allowed flows what the workloads of a namespace need.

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
    /// Without the cluster's DNS server.
    pub egress: Permissions,
    pub domains: Names,
}

#[derive(Debug)]
pub struct Learner<'a> {
    namespace: &'a str,
    pods: &'a CurrentPods<'a>,
    hosts: Hosts<'a>,
    catalog: Catalog,
    needs: BTreeMap<Arc<Selector>, Needs>,
    /// Pairs with a protocol that has no ports.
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

    /// The cluster's DNS server must also answer the pods that have not asked it yet.
    pub fn learn_dns_server(&mut self, pod: &Pod) {
        if self.is_own(pod) {
            self.needs_of(pod)
                .ingress
                .allow(Peer::Any, Ports::dns(DNS_PORT));
        }
    }

    pub fn learn(&mut self, flow: &'a Flow) {
        let Some(ports) = ports(flow) else {
            return;
        };
        let server = self.pods.of(&flow.server);
        if server.is_some_and(|pod| is_dns_server(pod)) && ports == Ports::dns(DNS_PORT) {
            return;
        }
        let source = flow.masqueraded_by.as_deref().unwrap_or(&flow.client);
        for (direction, own, other) in [
            (Direction::Egress, &flow.client, &flow.server),
            (Direction::Ingress, &flow.server, source),
        ] {
            let Some(pod) = self.pods.of(own).filter(|pod| self.is_own(pod)) else {
                continue;
            };
            if let Some(dns) = flow.dns.as_ref().filter(|dns| {
                !dns.names.is_empty() && dns.names.iter().all(|name| domain_name(name).is_some())
            }) {
                let port = Protocol::from_number(flow.protocol).zip(flow.port);
                self.needs_of(pod)
                    .domains
                    .entry(port)
                    .or_default()
                    .extend(dns.names.iter().cloned());
                continue;
            }
            for peer in self.peers(flow, direction, pod, other) {
                if ports == Ports::All {
                    self.without_ports
                        .insert((Group::of(&flow.client), Group::of(&flow.server)));
                }
                let needs = self.needs_of(pod);
                match direction {
                    Direction::Ingress => needs.ingress.allow(peer, ports.clone()),
                    Direction::Egress => needs.egress.allow(peer, ports.clone()),
                }
            }
        }
    }

    /// The needs by selector, and what the reader should know about them.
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

    fn needs_of(&mut self, pod: &Pod) -> &mut Needs {
        let needs = self.needs.entry(self.catalog.selector(pod)).or_default();
        needs.workloads.insert(Workload::of_pod(pod));
        needs
    }

    fn peers(&mut self, flow: &Flow, direction: Direction, own: &Pod, other: &'a End) -> Vec<Peer> {
        if let Some(pod) = self.pods.of(other) {
            return vec![Peer::Pods {
                namespace: pod.namespace.clone().unwrap_or_default(),
                selector: self.catalog.selector(pod),
            }];
        }
        if self.hosts.is_in_pod_network(other) {
            self.left_out.insert(other.address);
            return Vec::new();
        }
        match direction {
            Direction::Ingress => self.hosts.clients(flow, other, own),
            Direction::Egress => self.hosts.servers(flow),
        }
    }
}

/// What each pod needs for DNS. `caches` are the addresses of a node-local cache.
pub fn dns(caches: &[IpAddr]) -> Permissions {
    let server = Peer::Pods {
        namespace: DNS_NAMESPACE.into(),
        selector: Arc::new(Selector::of_label(DNS_LABEL.0, DNS_LABEL.1)),
    };
    let mut permissions = Permissions::default();
    for peer in caches.iter().copied().map(Peer::at).chain([server]) {
        permissions.allow(peer, Ports::dns(DNS_PORT));
    }
    permissions
}

pub fn is_dns_server(pod: &Pod) -> bool {
    pod.namespace.as_deref() == Some(DNS_NAMESPACE)
        && pod
            .labels
            .get(DNS_LABEL.0)
            .is_some_and(|value| value == DNS_LABEL.1)
}

/// `None` for port 0, on which nothing can listen.
fn ports(flow: &Flow) -> Option<Ports> {
    let Some(protocol) = Protocol::from_number(flow.protocol) else {
        return Some(Ports::All);
    };
    let port = flow.port.filter(|port| *port != 0)?;
    let requested = flow.service.as_ref().map(|service| service.port);
    let is_dns = protocol != Protocol::Sctp && (port == DNS_PORT || requested == Some(DNS_PORT));
    Some(if is_dns {
        Ports::dns(port)
    } else {
        Ports::Listed([(protocol, port)].into())
    })
}
