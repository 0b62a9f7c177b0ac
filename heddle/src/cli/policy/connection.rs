//! `heddle policy trace`: what the policies of this node decide about a connection. They see it after the endpoint of a Service is chosen.

use std::collections::BTreeMap;
use std::net::IpAddr;

use cli_common::output::{Failure, Result, exit_code, print, print_error};
use diagnosis::directory::Directory;
use diagnosis::trace::service::{self, Client, ClientPort};
use diagnosis::{client, services};
use itertools::Itertools;
use node_api::config::Config;
use node_api::escape;
use node_api::names::DNS_CACHE_INTERFACE;
use node_api::socket::services::ServiceNames;
use overlay_daemon::inspect::Origin;
use policy::description::Description;
use policy::{Decision, Direction, Lookup, Lookups, Protocol, Rule, domain_name};

use super::request;

/// In its mode `ipvs`, kube-proxy adds the addresses of all Services to this interface.
const IPVS_INTERFACE: &str = "kube-ipvs0";
/// NodeLocal DNSCache exempts this port of its addresses from NAT. One of them can be the cluster IP of the DNS Service.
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
    let directory = Directory::read(config).await;
    // An address stands for itself, not for both addresses of its pod.
    let pod_name = |text: &str| match text.parse::<IpAddr>() {
        Ok(_) => Ok(text.to_owned()),
        Err(_) => directory.container_name(text),
    };
    let (from, to) = (&pod_name(from)?, &pod_name(to)?);
    let (sources, port) = (
        addresses(&description, from)?,
        port.map(|port| (protocol, port)),
    );
    let mut lookups = BTreeMap::new();
    for source in &sources {
        let (_, body) = client::request(
            &config.run_dir,
            hyper::Method::GET,
            &format!("/policy/lookups/{source}"),
        )
        .await
        .map_err(Failure::unavailable)?;
        // A daemon of an earlier release lacks the route.
        lookups.insert(*source, serde_json::from_slice(&body).unwrap_or_default());
    }
    let (addresses, dns_cache) = local_addresses()?;
    let node = Node {
        config,
        description,
        addresses,
        lookups,
        dns_cache,
        names: services::names(config, to).await,
    };
    let domain = domain_name(to).filter(|name| !name.ends_with(|last: char| last.is_ascii_digit()));
    let destinations = match &domain {
        Some(name) => node.resolve(name, port)?,
        None => self::addresses(&node.description, to)?,
    };
    let pairs: Vec<_> = sources
        .into_iter()
        .cartesian_product(destinations)
        .filter(|(source, destination)| source.is_ipv4() == destination.is_ipv4())
        .collect();
    if pairs.is_empty() && domain.is_none() {
        return Err(Failure::new(format!(
            "{from} and {to} have no address of the same family"
        )));
    }
    let mut is_allowed = !pairs.is_empty();
    for (source, destination) in pairs {
        is_allowed &= node.trace(source, destination, port)?;
    }
    Ok(exit_code(is_allowed))
}

struct Node<'a> {
    config: &'a Config,
    description: Description,
    addresses: Vec<IpAddr>,
    dns_cache: Vec<IpAddr>,
    names: ServiceNames,
    /// By the address of the source.
    lookups: BTreeMap<IpAddr, Lookups>,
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

    /// The addresses that the source has received for a name. If there are none, it prints what an answer would change.
    fn resolve(&self, name: &str, port: Option<(Protocol, u16)>) -> Result<Vec<IpAddr>> {
        let rules = &self.description.rules;
        let Some((source, lookups)) = self
            .lookups
            .iter()
            .find(|(source, _)| rules.known.contains(source))
        else {
            return Err(Failure::new(format!(
                "only the node of a pod knows its addresses for {name}: run the command there"
            )));
        };
        let all = self.lookups.values().flat_map(|lookups| &lookups.addresses);
        let (valid, expired): (Vec<_>, Vec<_>) = all
            .filter(|(_, lookup)| lookup.all_names().contains(&name.into()))
            .partition(|(_, lookup)| !lookup.is_expired);
        if valid.is_empty() {
            let (protocol, port) = port.unzip();
            // The addresses for documentation stand for any host.
            let host = if source.is_ipv4() {
                IpAddr::from([203, 0, 113, 0])
            } else {
                IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 0, 0])
            };
            let verdict =
                explain(&rules.decide_named(*source, host, &[name.into()], protocol, port));
            let remark = Lookup {
                is_expired: !expired.is_empty(),
                untrusted_resolver: lookups.untrusted_resolver,
                ..Lookup::default()
            }
            .remark();
            let cause = remark
                .as_deref()
                .unwrap_or("this node has read no answer with an address outside of the cluster");
            print(&format!(
                "{name} is not resolved: {cause}\nafter an answer, unless a rule for its address or an alias decides: {verdict}"
            ))?;
        } else {
            print(&format!("{name} is resolved"))?;
        }
        Ok(valid.into_iter().map(|(address, _)| *address).collect())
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
        let lookup = self
            .lookups
            .get(&source)
            .map(|all| {
                all.addresses
                    .get(&destination)
                    .cloned()
                    .unwrap_or_else(|| Lookup {
                        untrusted_resolver: all.untrusted_resolver,
                        ..Lookup::default()
                    })
            })
            .unwrap_or_default();
        let decision =
            rules.decide_named(source, destination, &lookup.valid_names(), protocol, port);
        let remark = lookup
            .remark()
            .filter(|_| decision.is_refused() && !self.is_pod(destination));
        (
            decision.is_allowed(),
            [explain(&decision)].into_iter().chain(remark).join("; "),
        )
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
