//! `heddle policy trace`: what the policies of this node decide about a connection. They see it after the endpoint of a Service is chosen.

use std::net::IpAddr;

use frontend::output::{Failure, Result, exit_code, print, print_error};
use heddle::services;
use heddle::trace::service::{self, Client, ClientPort};
use itertools::Itertools;
use model::config::Config;
use model::escape;
use model::socket::policy::Description;
use model::socket::services::ServiceNames;
use overlay_daemon::inspect::Origin;
use policy::{Decision, Direction, Protocol, Rule};

use super::request;

/// In its mode `ipvs`, kube-proxy adds the addresses of all Services to this interface.
const IPVS_INTERFACE: &str = "kube-ipvs0";
/// NodeLocal DNSCache exempts this port of its addresses from NAT. One of them can be the cluster IP of the DNS Service.
const DNS_CACHE_INTERFACE: &str = "nodelocaldns";
const DNS_PORT: u16 = 53;

pub async fn trace(
    config: &Config,
    [from, to]: [&str; 2],
    port: Option<u16>,
    protocol: &str,
) -> Result {
    let protocol = Protocol::from_keyword(protocol)
        .ok_or_else(|| Failure::new(format!("{protocol} is no protocol: use tcp, udp or sctp")))?;
    let description = request(config).await?;
    let (source, destination) = (addresses(&description, from)?, addresses(&description, to)?);
    let pairs = source.into_iter().cartesian_product(destination);
    let pairs: Vec<_> = pairs
        .filter(|(source, destination)| source.is_ipv4() == destination.is_ipv4())
        .collect();
    if pairs.is_empty() {
        let message = format!("{from} and {to} have no address of the same family");
        return Err(Failure::new(message));
    }
    let (addresses, dns_cache) = local_addresses()?;
    let node = Node {
        config,
        description,
        addresses,
        dns_cache,
        names: services::names(config, to).await,
    };
    let mut is_allowed = true;
    for (source, destination) in pairs {
        is_allowed &= node.trace(source, destination, port.map(|port| (protocol, port)))?;
    }
    Ok(exit_code(is_allowed))
}

struct Node<'a> {
    config: &'a Config,
    description: Description,
    addresses: Vec<IpAddr>,
    dns_cache: Vec<IpAddr>,
    names: ServiceNames,
}

/// Each method that prints verdicts returns whether all of them allow the connection.
impl Node<'_> {
    fn trace(
        &self,
        source: IpAddr,
        destination: IpAddr,
        port: Option<(Protocol, u16)>,
    ) -> Result<bool> {
        let mut ports = self.service_ports(source, destination);
        ports.retain(|port| port.port != DNS_PORT || !self.dns_cache.contains(&destination));
        let is_node = self.addresses.contains(&destination);
        let is_wanted = |found: &&ClientPort| match port {
            Some(port) => (found.protocol, found.port) == port,
            None => !is_node,
        };
        let wanted: Vec<_> = ports.iter().filter(is_wanted).collect();
        if wanted.is_empty() && !ports.is_empty() && !is_node {
            let existing = ports.iter().map(port_name).join(", ");
            return Err(Failure::new(format!(
                "the Service at {destination} has no such port: use one of {existing}"
            )));
        }
        if wanted.is_empty() && !is_node && self.names.is_in_service_cidr {
            return Err(Failure::new(format!(
                "no Service has the address {destination}: heddle services shows the addresses"
            )));
        }
        if wanted.is_empty() {
            let (is_allowed, verdict) = if source == destination {
                (true, "allowed: the packets never leave their sender".into())
            } else {
                self.verdict(source, destination, port)
            };
            print(&format!("{source} -> {destination}: {verdict}"))?;
            return Ok(is_allowed);
        }
        let mut is_allowed = true;
        for port in wanted {
            is_allowed &= self.trace_service(source, destination, port)?;
        }
        Ok(is_allowed)
    }

    fn service_ports(&self, source: IpAddr, address: IpAddr) -> Vec<ClientPort> {
        if self.is_pod(address) {
            return Vec::new();
        }
        let origin = if self.description.pods.values().flatten().contains(&source) {
            Origin::LocalPod
        } else if self.is_pod(source) || self.addresses.contains(&source) {
            Origin::Cluster
        } else {
            Origin::Outside
        };
        let client = Client {
            address: source,
            origin,
        };
        service::ports_at(address, client, &self.addresses, &self.names).unwrap_or_else(|error| {
            print_error(&format!(
                "the verdict is wrong if {address} belongs to a Service; run the command on the node itself, or with the address of an endpoint: {error}"
            ));
            Vec::new()
        })
    }

    fn trace_service(&self, source: IpAddr, address: IpAddr, port: &ClientPort) -> Result<bool> {
        let endpoints = &port.endpoints;
        let count = match endpoints.len() {
            0 => "no endpoints for this client".to_owned(),
            1 => "1 endpoint".to_owned(),
            count => format!("{count} endpoints"),
        };
        let (name, number) = (&port.name, port_name(port));
        let remark = port.remark.iter().map(|text| format!(": {text}")).join("");
        print(&escape(&format!(
            "{address} port {number} is the Service {name}, with {count}{remark}"
        )))?;
        let mut are_allowed = !endpoints.is_empty();
        for endpoint in endpoints {
            let target = Some((port.protocol, endpoint.port()));
            let (is_allowed, verdict) = self.verdict(source, endpoint.ip(), target);
            let place = self.place(endpoint.ip());
            print(&format!("{source} -> {endpoint} ({place}): {verdict}"))?;
            are_allowed &= is_allowed;
        }
        Ok(are_allowed)
    }

    /// Protocols without ports, such as ICMP, are compared with rules for all ports only.
    fn verdict(
        &self,
        source: IpAddr,
        destination: IpAddr,
        port: Option<(Protocol, u16)>,
    ) -> (bool, String) {
        if self.addresses.contains(&source) {
            return (
                true,
                "connections from this node are not restricted on it".into(),
            );
        }
        let (protocol, port) = port.unzip();
        let rules = &self.description.rules;
        let decision = rules.decide(source, destination, protocol, port);
        (decision.is_allowed(), explain(&decision))
    }

    fn place(&self, address: IpAddr) -> &str {
        if self.addresses.contains(&address) {
            return "this node";
        }
        let mut pods = self.description.pods.iter();
        match pods.find(|(_, addresses)| addresses.contains(&address)) {
            Some((name, _)) => name,
            None if self.is_pod(address) => "its own node decides about ingress",
            None => "outside the pod network",
        }
    }

    fn is_pod(&self, address: IpAddr) -> bool {
        let mut cidrs = self.config.cluster_cidrs.iter();
        self.description.rules.known.contains(&address) || cidrs.any(|cidr| cidr.contains(address))
    }
}

/// The addresses of this node, and among them those of NodeLocal DNSCache.
pub fn local_addresses() -> Result<(Vec<IpAddr>, Vec<IpAddr>)> {
    let mut handle = netlink::Handle::new()?;
    let links = handle.links()?;
    let index = |name| {
        links
            .iter()
            .find(|link| link.name == name)
            .map(|link| link.index)
    };
    let (ipvs, dns) = (index(IPVS_INTERFACE), index(DNS_CACHE_INTERFACE));
    let (mut all, mut dns_cache) = (Vec::new(), Vec::new());
    for address in handle.addresses(None)? {
        let (link, ip) = (Some(address.index), address.network.ip());
        all.extend((link != ipvs).then_some(ip));
        dns_cache.extend((link == dns).then_some(ip));
    }
    Ok((all, dns_cache))
}

fn port_name(port: &ClientPort) -> String {
    format!("{}/{}", port.port, port.protocol.keyword())
}

fn addresses(description: &Description, name: &str) -> Result<Vec<IpAddr>> {
    if let Ok(address) = name.parse() {
        return Ok(vec![address]);
    }
    description.pods.get(name).cloned().ok_or_else(|| {
        Failure::new(format!(
            "there is no pod {name} on this node: use NAMESPACE/NAME, or an address for pods of other nodes"
        ))
    })
}

fn explain(decision: &Decision) -> String {
    match decision {
        Decision::Allowed { egress, ingress } => {
            let by = |direction: &str, rule: &Option<Rule>| match rule {
                Some(rule) => format!("{direction} allowed by {}", rule.policy),
                None => format!("{direction} not restricted on this node"),
            };
            format!("{}, {}", by("egress", egress), by("ingress", ingress))
        }
        Decision::Refused {
            direction,
            rule,
            policies,
        } => {
            let direction = name(*direction);
            match rule {
                Some(rule) => format!("refused: {direction} denied by {}", rule.policy),
                None => format!(
                    "refused: no {direction} rule of {} matches",
                    policies.iter().join(", ")
                ),
            }
        }
        Decision::Pending { direction, policy } => format!(
            "pending: an {} rule of {policy} needs the pods of other nodes, which the API server has not listed yet; new connections are dropped until then",
            name(*direction)
        ),
    }
}

fn name(direction: Direction) -> &'static str {
    match direction {
        Direction::Ingress => "ingress",
        Direction::Egress => "egress",
    }
}
