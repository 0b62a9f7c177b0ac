//! Validates a policy rule, converting its peers to set definitions and its ports to ranges and
//! names.

use std::sync::Arc;

use ipnetwork::IpNetwork;

use crate::definition::{Definition, NamespaceSelector, PodSelector};
use crate::direction::Direction;
use crate::domains::Domains;
use crate::network;
use crate::object::Protocol;
use crate::ports::{self, PortName, PortRange};
use crate::problem::Reason;
use crate::selector::Selector;
use crate::spec::{IpBlock, LabelSelector, PolicyPeer, PolicyPort, PortValue};

/// What a rule decides about the connections that it matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Accept,
    Deny,
    /// The next tier decides.
    Pass,
}

/// Matches connections that involve any of the peers and go to any of the ports.
#[derive(Debug, PartialEq, Eq)]
pub struct PolicyRule {
    pub action: Action,
    /// The sets of the peers. `None` stands for all addresses.
    pub peers: Vec<Option<Arc<Definition>>>,
    pub domains: Option<Arc<Domains>>,
    /// `None` if the rule matches all ports.
    pub ports: Option<PolicyPorts>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct PolicyPorts {
    pub ranges: Vec<PortRange>,
    /// For ingress: names that the selected pod resolves.
    pub names: Vec<PortName>,
    /// For egress: the named ports of the peers.
    pub services: Vec<Arc<Definition>>,
}

/// An invalid part of an object.
#[derive(Debug)]
pub struct Invalid {
    /// Path from the object that is being validated.
    pub field: String,
    pub reason: Reason,
}

impl Invalid {
    pub fn new(field: impl Into<String>, reason: Reason) -> Self {
        Self {
            field: field.into(),
            reason,
        }
    }

    /// Prefixes the path with the object that contains the field.
    pub fn within(self, object: &str) -> Self {
        Self::new(format!("{object}.{}", self.field), self.reason)
    }
}

impl PolicyRule {
    /// Converts a rule of a NetworkPolicy in `namespace`. Without peers, it matches all addresses.
    pub fn new(
        direction: Direction,
        namespace: &str,
        peers: &[PolicyPeer],
        ports: &[PolicyPort],
    ) -> Result<Self, Invalid> {
        let peers = if peers.is_empty() {
            vec![None]
        } else {
            definitions(direction, namespace, peers)?
        };
        Self::with_definitions(direction, peers, ports)
    }

    /// An accepting rule for peers that are already converted. Without ports, it matches all ports.
    pub fn with_definitions(
        direction: Direction,
        peers: Vec<Option<Arc<Definition>>>,
        ports: &[PolicyPort],
    ) -> Result<Self, Invalid> {
        let ports = if ports.is_empty() {
            None
        } else {
            Some(PolicyPorts::new(direction, &peers, ports)?)
        };
        Ok(Self {
            action: Action::Accept,
            domains: None,
            peers,
            ports,
        })
    }

    /// Whether any peer is a pod or namespace selector.
    pub fn selects_pods(&self) -> bool {
        let mut peers = self.peers.iter().flatten();
        peers.any(|peer| peer.pods().is_some())
    }

    /// For an egress rule, the peers' named ports.
    pub fn services(&self) -> &[Arc<Definition>] {
        self.ports.as_ref().map_or(&[], |ports| &ports.services)
    }

    /// The rule that denies all peers and ports. It replaces an invalid rule that must fail closed.
    pub fn deny_all() -> Self {
        Self {
            action: Action::Deny,
            domains: None,
            peers: vec![None],
            ports: None,
        }
    }
}

/// Converts the peers of a NetworkPolicy in `namespace`. There is one definition for each selector,
/// and one for all blocks together: a policy may contain thousands of blocks.
pub fn definitions(
    direction: Direction,
    namespace: &str,
    peers: &[PolicyPeer],
) -> Result<Vec<Option<Arc<Definition>>>, Invalid> {
    let mut definitions = Vec::new();
    let mut blocks = Vec::new();
    for (position, peer) in peers.iter().enumerate() {
        let list = match direction {
            Direction::Ingress => "from",
            Direction::Egress => "to",
        };
        let field = format!("{list}[{position}]");
        let selectors = (&peer.namespace_selector, &peer.pod_selector);
        match (&peer.ip_block, selectors) {
            (Some(block), (None, None)) => {
                let block = parse_block(block).map_err(|error| error.within(&field))?;
                blocks.push(block);
            }
            (Some(_), _) => return Err(Invalid::new(field, Reason::MixedPeer)),
            (None, (None, None)) => return Err(Invalid::new(field, Reason::EmptyPeer)),
            (None, (namespaces, pods)) => {
                let pods = pod_selector(namespace, namespaces.as_ref(), pods.as_ref())
                    .map_err(|error| error.within(&field))?;
                definitions.push(Definition::Pods(pods));
            }
        }
    }
    let networks = network::union(&blocks);
    if !networks.is_empty() {
        definitions.push(Definition::Networks(networks.into()));
    }
    Ok(definitions.into_iter().map(Arc::new).map(Some).collect())
}

/// The CIDR of a block, and its exceptions.
fn parse_block(block: &IpBlock) -> Result<(IpNetwork, Vec<IpNetwork>), Invalid> {
    let parse = |field: &str, cidr: &String| {
        let invalid = || Invalid::new(format!("ipBlock.{field}"), Reason::Cidr(cidr.clone()));
        network::parse(cidr).ok_or_else(invalid)
    };
    let cidr = parse("cidr", &block.cidr)?;
    let mut exceptions = Vec::new();
    for (position, text) in block.except.iter().flatten().enumerate() {
        exceptions.push(parse(&format!("except[{position}]"), text)?);
    }
    Ok((cidr, exceptions))
}

/// Validates a peer's two selectors. Without a namespace selector, only pods in `namespace` are
/// selected. Without a pod selector, all pods in the selected namespaces are.
pub fn pod_selector(
    namespace: &str,
    namespaces: Option<&LabelSelector>,
    pods: Option<&LabelSelector>,
) -> Result<PodSelector, Invalid> {
    let selector = |field, object: Option<&LabelSelector>| {
        let selector = object.map(Selector::new).transpose();
        selector.map_err(|reason| Invalid::new(field, reason))
    };
    let namespaces = match selector("namespaceSelector", namespaces)? {
        None => NamespaceSelector::Named(namespace.to_owned()),
        Some(selector) if selector.is_empty() => NamespaceSelector::All,
        Some(selector) => NamespaceSelector::Matching(selector),
    };
    let pods = selector("podSelector", pods)?.unwrap_or_default();
    Ok(PodSelector { namespaces, pods })
}

impl PolicyPorts {
    /// Validates the ports of a rule with these peers. The names of an egress rule become one
    /// definition for each peer.
    fn new(
        direction: Direction,
        peers: &[Option<Arc<Definition>>],
        ports: &[PolicyPort],
    ) -> Result<Self, Invalid> {
        let mut ranges = Vec::new();
        let mut names = Vec::new();
        for (position, port) in ports.iter().enumerate() {
            let invalid = |reason| Invalid::new(format!("ports[{position}]"), reason);
            match parse_port(port).map_err(invalid)? {
                ParsedPort::Range(range) => ranges.push(range),
                ParsedPort::Name(name) => names.push(name),
            }
        }
        names.sort();
        names.dedup();
        let mut services = Vec::new();
        if direction == Direction::Egress && !names.is_empty() {
            // In an egress rule, the names are resolved by the peers rather than by the selected
            // pod.
            let names = std::mem::take(&mut names);
            let definitions = peers
                .iter()
                .filter_map(|peer| Definition::services(peer.as_deref(), names.clone()));
            services.extend(definitions.map(Arc::new));
        }
        Ok(Self {
            ranges: ports::merge(ranges),
            names,
            services,
        })
    }
}

/// A validated element of `ports`.
enum ParsedPort {
    Range(PortRange),
    Name(PortName),
}

/// Validates an element of `ports`. Defaults to TCP and to all ports.
fn parse_port(port: &PolicyPort) -> Result<ParsedPort, Reason> {
    let protocol = match &port.protocol {
        None => Protocol::Tcp,
        Some(name) => Protocol::from_name(name).ok_or_else(|| Reason::Protocol(name.clone()))?,
    };
    let number = |number: i64| match u16::try_from(number) {
        Ok(port @ 1..) => Ok(port),
        _ => Err(Reason::Port(number)),
    };
    let (first, last) = match (&port.port, port.end_port) {
        (None, None) => (0, u16::MAX),
        (Some(PortValue::Name(name)), None) => {
            let name = name.clone();
            return Ok(ParsedPort::Name(PortName { protocol, name }));
        }
        (Some(PortValue::Number(port)), None) => (number(*port)?, number(*port)?),
        (Some(PortValue::Number(first)), Some(last)) => (number(*first)?, number(last)?),
        (_, Some(last)) => return Err(Reason::RangeWithoutStart(last)),
    };
    if last < first {
        return Err(Reason::EmptyRange { first, last });
    }
    Ok(ParsedPort::Range(PortRange {
        protocol,
        first,
        last,
    }))
}
