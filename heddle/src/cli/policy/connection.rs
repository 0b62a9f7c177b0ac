//! `heddle policy trace`: what the policies of this node decide about a connection.
//!
//! The command gets the compiled rules from the daemon, turns both ends into addresses, and
//! evaluates the rules for each pair of addresses. Policies see a connection after a Service
//! endpoint has been chosen, so a Service address is expanded to its endpoints.
//!
//! `description.rules.known` holds the addresses of this node's pods. A *lookup* holds the domain
//! names that a pod resolved to one address; `domainNames` rules match against these.

mod node_ports;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use cli_common::output::{Failure, Result, exit_code, print, print_error};
use diagnosis::directory::Directory;
use diagnosis::services;
use diagnosis::trace::service::{self, Client, ClientPort};
use itertools::Itertools;
use local_node::api;
use node_api::config::Config;
use node_api::escape;
use node_api::names::DNS_CACHE_INTERFACE;
use node_api::socket::services::ServiceNames;
use overlay_daemon::inspect::ClientOrigin;
use policy::description::Description;
use policy::{ChainRule, Decision, Lookup, Lookups, Protocol, domain_name};

use super::request;

/// In `ipvs` mode, kube-proxy adds all Service addresses to this interface.
const IPVS_INTERFACE: &str = "kube-ipvs0";
/// NodeLocal DNSCache exempts this port from NAT on its addresses, which may include the DNS
/// Service's cluster IP.
const DNS_PORT: u16 = 53;
/// Documentation addresses (RFC 5737, RFC 3849) that stand for any host outside the cluster.
const ANY_HOST_IPV4: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 0);
const ANY_HOST_IPV6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0);

/// Prints the verdict for each pair of addresses of `from` and `to`. The exit code is 0 if all are
/// allowed.
pub async fn trace(
    config: &Config,
    from: &str,
    to: &str,
    port: Option<u16>,
    protocol: &str,
) -> Result {
    let protocol = Protocol::from_keyword(protocol).ok_or_else(|| {
        Failure::new(format!(
            "{protocol} is not a protocol: use tcp, udp or sctp"
        ))
    })?;
    let port = port.map(|port| (protocol, port));
    let description = request(config).await?;
    let directory = Directory::read(config).await;
    let from = &canonical_name(&directory, from)?;
    let to = &canonical_name(&directory, to)?;
    let sources = addresses_of(&description, from)?;
    let mut lookups = BTreeMap::new();
    for &source in &sources {
        lookups.insert(source, request_lookups(config, source).await?);
    }
    let peers = api::status(config).await?.peers;
    let tracer = Tracer {
        config,
        other_nodes: peers.values().filter_map(|peer| peer.endpoint).collect(),
        description,
        local: local_addresses()?,
        lookups,
        names: services::names(config, to).await,
    };
    // An IPv4 address has the syntax of a domain name, but no top-level domain ends with a digit.
    let domain = domain_name(to).filter(|name| !name.ends_with(|last: char| last.is_ascii_digit()));
    let destinations = match &domain {
        Some(name) => tracer.trace_resolution(name, port)?,
        None => addresses_of(&tracer.description, to)?,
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
    // There are no pairs if the domain name didn't resolve to a usable address. That counts as a
    // refusal.
    let mut is_allowed = !pairs.is_empty();
    for (source, destination) in pairs {
        is_allowed &= tracer.trace(source, destination, port)?;
    }
    Ok(exit_code(is_allowed))
}

/// The name by which the policies know a pod. An address is left as it is, so that it doesn't
/// expand to both of its pod's addresses.
fn canonical_name(directory: &Directory, text: &str) -> Result<String> {
    let is_address = text.parse::<IpAddr>().is_ok();
    if is_address {
        return Ok(text.to_owned());
    }
    Ok(directory.container_name(text)?)
}

/// The DNS answers that the daemon has seen for the pod with this address.
async fn request_lookups(config: &Config, source: IpAddr) -> Result<Lookups> {
    let path = format!("/policy/lookups/{source}");
    api::call(config, hyper::Method::GET, &path).await
}

/// The local state needed to reach verdicts. Each method that prints verdicts returns whether all
/// of them allow the connection.
struct Tracer<'a> {
    config: &'a Config,
    description: Description,
    local: LocalAddresses,
    other_nodes: Vec<IpAddr>,
    names: ServiceNames,
    /// The DNS answers that each source received, keyed by source address.
    lookups: BTreeMap<IpAddr, Lookups>,
}

/// The verdict about a connection between two addresses.
struct ExplainedVerdict {
    is_allowed: bool,
    explanation: String,
}

impl ExplainedVerdict {
    fn allowed(explanation: &str) -> Self {
        Self {
            is_allowed: true,
            explanation: explanation.to_owned(),
        }
    }
}

impl Tracer<'_> {
    /// Prints the verdict for a destination, or for each endpoint if it's a Service address.
    fn trace(
        &self,
        source: IpAddr,
        destination: IpAddr,
        port: Option<(Protocol, u16)>,
    ) -> Result<bool> {
        let service_ports = self.selected_service_ports(source, destination, port)?;
        if service_ports.is_empty() {
            let verdict = if source == destination {
                ExplainedVerdict::allowed("allowed: the packets never leave their sender")
            } else if self.is_node_port_of_other_node(source, destination, port) {
                self.verdict(source, destination, port).with_unknown_ingress(
                    "this port is a NodePort, so a node at that address chooses the endpoint and can change the source address",
                )
            } else {
                self.verdict(source, destination, port)
            };
            print(&format!(
                "{source} -> {destination}: {}",
                verdict.explanation
            ))?;
            return Ok(verdict.is_allowed);
        }
        let mut is_allowed = true;
        for service_port in &service_ports {
            is_allowed &= self.trace_service(source, destination, service_port)?;
        }
        Ok(is_allowed)
    }

    /// The Service ports at `destination` that match `port`. Empty if the connection doesn't go to
    /// a Service.
    ///
    /// Without `port`, all of a Service's ports match, but node ports don't. Fails if the address
    /// can only be a Service's, and there is no such Service or port.
    fn selected_service_ports(
        &self,
        source: IpAddr,
        destination: IpAddr,
        port: Option<(Protocol, u16)>,
    ) -> Result<Vec<ClientPort>> {
        let mut existing = self.service_ports(source, destination);
        if self.local.dns_cache.contains(&destination) {
            existing.retain(|service_port| service_port.port != DNS_PORT);
        }
        let is_this_node = self.local.all.contains(&destination);
        let is_selected = |service_port: &ClientPort| match port {
            Some((protocol, number)) => {
                service_port.protocol == protocol && service_port.port == number
            }
            None => !is_this_node,
        };
        let (selected, others): (Vec<_>, Vec<_>) = existing.into_iter().partition(is_selected);
        // On this node, any port that isn't a node port belongs to a local process, so it's not an
        // error.
        if !selected.is_empty() || is_this_node {
            return Ok(selected);
        }
        if !others.is_empty() {
            let existing = others.iter().map(port_name).join(", ");
            return Err(Failure::new(format!(
                "the Service at {destination} has no such port: use one of {existing}"
            )));
        }
        if self.names.is_in_service_cidr {
            return Err(Failure::new(format!(
                "no Service has the address {destination}: heddle services shows the addresses"
            )));
        }
        Ok(Vec::new())
    }

    /// Prints whether the source has resolved a domain name, and returns the addresses that it has
    /// received. If there are none, it also prints the verdict that an answer would lead to.
    fn trace_resolution(&self, name: &str, port: Option<(Protocol, u16)>) -> Result<Vec<IpAddr>> {
        let rules = &self.description.rules;
        let known_source = self
            .lookups
            .iter()
            .find(|(source, _)| rules.known.contains(source));
        let Some((source, lookups)) = known_source else {
            return Err(Failure::new(format!(
                "only the node of a pod knows its addresses for {name}: run the command there"
            )));
        };
        let answers = self.lookups.values().flat_map(|lookups| &lookups.addresses);
        let (valid, expired): (Vec<_>, Vec<_>) = answers
            .filter(|(_, lookup)| lookup.all_names().contains(&name.into()))
            .partition(|(_, lookup)| !lookup.is_expired);
        if !valid.is_empty() {
            print(&format!("{name} is resolved"))?;
            return Ok(valid.into_iter().map(|(address, _)| *address).collect());
        }

        let (protocol, port) = port.unzip();
        let any_host = match source {
            IpAddr::V4(_) => IpAddr::V4(ANY_HOST_IPV4),
            IpAddr::V6(_) => IpAddr::V6(ANY_HOST_IPV6),
        };
        let decision = rules.decide_named(*source, any_host, &[name.into()], protocol, port);
        let verdict = explain(&decision);
        // An empty lookup, used only for its remark on why there is no valid answer.
        let failed_lookup = Lookup {
            is_expired: !expired.is_empty(),
            untrusted_resolver: lookups.untrusted_resolver,
            ..Lookup::default()
        };
        let remark = failed_lookup.remark();
        let cause = remark
            .as_deref()
            .unwrap_or("this node has read no answer with an address outside of the cluster");
        print(&format!(
            "{name} is not resolved: {cause}\nafter an answer, unless a rule for its address or an alias decides: {verdict}"
        ))?;
        Ok(Vec::new())
    }

    /// The Service ports at `address`, with the endpoints that `source` would reach. Because of
    /// traffic policies, these depend on where the client is. If the Services can't be read, prints
    /// a warning and returns nothing.
    fn service_ports(&self, source: IpAddr, address: IpAddr) -> Vec<ClientPort> {
        if self.is_pod(address) {
            return Vec::new();
        }
        let origin = if self.description.pods.values().flatten().contains(&source) {
            ClientOrigin::LocalPod
        } else if self.is_pod(source) || self.local.all.contains(&source) {
            ClientOrigin::Cluster
        } else {
            ClientOrigin::Outside
        };
        let client = Client {
            address: source,
            origin,
        };
        match service::ports_at(address, client, &self.local.all, &self.names) {
            Ok(ports) => ports,
            Err(error) => {
                print_error(&format!(
                    "the verdict is wrong if {address} belongs to a Service; run the command on the node itself, or with the address of an endpoint: {error}"
                ));
                Vec::new()
            }
        }
    }

    /// Prints the verdict for each endpoint of a Service port. A port without endpoints counts as
    /// refused.
    fn trace_service(&self, source: IpAddr, address: IpAddr, port: &ClientPort) -> Result<bool> {
        let endpoints = &port.endpoints;
        let count = match endpoints.len() {
            0 => "no endpoints for this client".to_owned(),
            1 => "1 endpoint".to_owned(),
            count => format!("{count} endpoints"),
        };
        let name = &port.name;
        let number = port_name(port);
        let remark = port.remark.iter().map(|text| format!(": {text}")).join("");
        print(&escape(&format!(
            "{address} port {number} is the Service {name}, with {count}{remark}"
        )))?;
        let mut are_allowed = !endpoints.is_empty();
        for endpoint in endpoints {
            let target = (port.protocol, endpoint.port());
            let verdict = if self.local.all.contains(&address) {
                self.node_port_verdict(source, endpoint.ip(), target)
            } else {
                self.verdict(source, endpoint.ip(), Some(target))
            };
            let place = self.place(endpoint.ip());
            print(&format!(
                "{source} -> {endpoint} ({place}): {}",
                verdict.explanation
            ))?;
            are_allowed &= verdict.is_allowed;
        }
        Ok(are_allowed)
    }

    /// Evaluates the rules for one connection. No `port` means a protocol such as ICMP, to which
    /// only rules for all ports apply.
    fn verdict(
        &self,
        source: IpAddr,
        destination: IpAddr,
        port: Option<(Protocol, u16)>,
    ) -> ExplainedVerdict {
        if self.local.all.contains(&source) {
            return ExplainedVerdict::allowed(
                "connections from this node are not restricted on it",
            );
        }
        let (protocol, port) = port.unzip();
        let rules = &self.description.rules;
        let lookup = self.lookup(source, destination);
        let decision =
            rules.decide_named(source, destination, &lookup.valid_names(), protocol, port);
        let mut explanation = explain(&decision);
        // The remark says why a rule with domain names may not have applied.
        if decision.is_refused()
            && !self.is_pod(destination)
            && let Some(remark) = lookup.remark()
        {
            explanation += &format!("; {remark}");
        }
        ExplainedVerdict {
            is_allowed: decision.is_allowed(),
            explanation,
        }
    }

    /// The domain names under which `source` knows `destination`, which may be none.
    fn lookup(&self, source: IpAddr, destination: IpAddr) -> Lookup {
        let Some(lookups) = self.lookups.get(&source) else {
            return Lookup::default();
        };
        match lookups.addresses.get(&destination) {
            Some(lookup) => lookup.clone(),
            None => Lookup {
                untrusted_resolver: lookups.untrusted_resolver,
                ..Lookup::default()
            },
        }
    }

    /// Describes where an endpoint is, or names it if it's a pod on this node.
    fn place(&self, address: IpAddr) -> &str {
        if self.local.all.contains(&address) {
            return "this node";
        }
        let mut pods = self.description.pods.iter();
        match pods.find(|(_, addresses)| addresses.contains(&address)) {
            Some((name, _)) => name,
            None if self.is_pod(address) => "its own node decides about ingress",
            None => "outside the pod network",
        }
    }

    /// Whether an address belongs to a pod of any node.
    fn is_pod(&self, address: IpAddr) -> bool {
        let mut cidrs = self.config.cluster_cidrs.iter();
        self.description.rules.known.contains(&address) || cidrs.any(|cidr| cidr.contains(address))
    }
}

/// The addresses on the interfaces of this node.
#[derive(Default)]
pub struct LocalAddresses {
    /// All addresses, except the Service addresses that kube-proxy adds in `ipvs` mode.
    pub all: Vec<IpAddr>,
    /// The addresses of NodeLocal DNSCache.
    pub dns_cache: Vec<IpAddr>,
}

pub fn local_addresses() -> Result<LocalAddresses> {
    let mut handle = netlink::Handle::new()?;
    let links = handle.links()?;
    let index_of = |name| {
        links
            .iter()
            .find(|link| link.name == name)
            .map(|link| link.index)
    };
    let ipvs_index = index_of(IPVS_INTERFACE);
    let dns_cache_index = index_of(DNS_CACHE_INTERFACE);
    let mut local = LocalAddresses::default();
    for address in handle.addresses(None)? {
        let ip = address.network.ip();
        if ipvs_index != Some(address.index) {
            local.all.push(ip);
        }
        if dns_cache_index == Some(address.index) {
            local.dns_cache.push(ip);
        }
    }
    Ok(local)
}

fn port_name(port: &ClientPort) -> String {
    format!("{}/{}", port.port, port.protocol.keyword())
}

/// Resolves an argument, which is either an address or the name of a local pod.
fn addresses_of(description: &Description, name: &str) -> Result<Vec<IpAddr>> {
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
            let by = |direction: &str, rule: &Option<ChainRule>| match rule {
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
            let direction = direction.rules_field();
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
            direction.rules_field()
        ),
    }
}
