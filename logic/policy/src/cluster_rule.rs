//! Validates the rules of a ClusterNetworkPolicy.

use std::sync::Arc;

use crate::cluster_spec::{ClusterPeer, ClusterProtocol, ClusterRule, DestinationPort, PodPeer};
use crate::definition::Definition;
use crate::direction::Direction;
use crate::domains::Domains;
use crate::object::Protocol;
use crate::problem::Reason;
use crate::rule::{self, Action, Invalid, PolicyRule};
use crate::selector::Selector;
use crate::spec::{IpBlock, PolicyPeer, PolicyPort, PortValue};

/// The rules for a direction. Those with an impossible part fail closed, as the API requires.
pub fn rules(
    direction: Direction,
    is_admin: bool,
    rules: &[ClusterRule],
    invalid: &mut Vec<Invalid>,
) -> Vec<PolicyRule> {
    let mut valid = Vec::new();
    for (position, rule) in rules.iter().enumerate() {
        let field = match direction {
            Direction::Ingress => format!("ingress[{position}]"),
            Direction::Egress => format!("egress[{position}]"),
        };
        let action = match rule.action.as_str() {
            "Accept" => Ok(Action::Accept),
            "Pass" => Ok(Action::Pass),
            "Deny" => Ok(Action::Deny),
            other => Err(Reason::Action(other.to_owned())),
        };
        let is_accepting = action == Ok(Action::Accept);
        match action.and_then(|action| convert(direction, is_admin, rule, action)) {
            Ok(rule) => valid.push(rule),
            Err(reason) => {
                invalid.push(Invalid::new(field, reason));
                valid.extend((!is_accepting).then(PolicyRule::deny_all));
            }
        }
    }
    valid
}

fn convert(
    direction: Direction,
    is_admin: bool,
    rule: &ClusterRule,
    action: Action,
) -> Result<PolicyRule, Reason> {
    let peers = match direction {
        Direction::Ingress => &rule.from,
        Direction::Egress => &rule.to,
    };
    let (named, peers): (Vec<_>, Vec<_>) = peers
        .iter()
        .flatten()
        .partition(|peer| peer.domain_names.is_some());
    let domains = (!named.is_empty()).then(|| domains(&named)).transpose()?;
    let has_named_port = rule
        .protocols
        .iter()
        .flatten()
        .any(|protocol| protocol.destination_named_port.is_some());
    if domains.is_some()
        && (!is_admin
            || has_named_port
            || (direction, action) != (Direction::Egress, Action::Accept))
    {
        return Err(Reason::MisplacedDomainNames);
    }
    let peers = if peers.is_empty() && domains.is_some() {
        Vec::new()
    } else {
        definitions(direction, &peers)?
    };
    let ports = rule.protocols.iter().flatten().map(ports_of);
    let ports = ports.collect::<Result<Vec<_>, _>>()?.concat();
    let rule = PolicyRule::with_definitions(direction, peers, &ports);
    let rule = rule.map_err(|error| error.reason)?;
    Ok(PolicyRule {
        action,
        domains,
        ..rule
    })
}

fn domains(peers: &[&ClusterPeer]) -> Result<Arc<Domains>, Reason> {
    if peers.iter().any(|peer| {
        peer.pods != PodPeer::default() || peer.networks.is_some() || peer.nodes.is_some()
    }) {
        return Err(Reason::EmptyClusterPeer);
    }
    Domains::new(
        peers
            .iter()
            .flat_map(|peer| peer.domain_names.iter().flatten())
            .map(String::as_str),
    )
    .map(Arc::new)
}

fn definitions(
    direction: Direction,
    peers: &[&ClusterPeer],
) -> Result<Vec<Option<Arc<Definition>>>, Reason> {
    let (mut nodes, mut others) = (Vec::new(), Vec::new());
    for peer in peers {
        match &peer.nodes {
            None => others.extend(peers_of(peer)?),
            Some(selector) if peer.pods == PodPeer::default() && peer.networks.is_none() => {
                let definition = Definition::LabeledNodes(Selector::new(selector)?);
                nodes.push(Some(Arc::new(definition)));
            }
            Some(_) => return Err(Reason::EmptyClusterPeer),
        }
    }
    if nodes.is_empty() && others.is_empty() {
        return Err(Reason::EmptyClusterPeer);
    }
    // The namespace matters only for peers without a selector of namespaces.
    let others = rule::definitions(direction, "", &others).map_err(|error| error.reason)?;
    Ok([others, nodes].concat())
}

fn peers_of(peer: &ClusterPeer) -> Result<Vec<PolicyPeer>, Reason> {
    match &peer.networks {
        None => Ok(vec![pods_of(&peer.pods)?]),
        Some(networks) if peer.pods == PodPeer::default() => {
            let blocks = networks.iter().map(|cidr| PolicyPeer {
                ip_block: Some(IpBlock {
                    cidr: cidr.clone(),
                    except: None,
                }),
                ..PolicyPeer::default()
            });
            Ok(blocks.collect())
        }
        Some(_) => Err(Reason::EmptyClusterPeer),
    }
}

/// The same pods as the peer of a NetworkPolicy.
pub fn pods_of(peer: &PodPeer) -> Result<PolicyPeer, Reason> {
    let (namespaces, pods) = match (&peer.namespaces, &peer.pods) {
        (Some(namespaces), None) => (namespaces, None),
        (None, Some(pods)) => (&pods.namespace_selector, Some(&pods.pod_selector)),
        _ => return Err(Reason::EmptyClusterPeer),
    };
    Ok(PolicyPeer {
        namespace_selector: Some(namespaces.clone()),
        pod_selector: pods.cloned(),
        ip_block: None,
    })
}

fn ports_of(protocol: &ClusterProtocol) -> Result<Vec<PolicyPort>, Reason> {
    let port = |protocol: Protocol, port, end_port| PolicyPort {
        protocol: Some(protocol.name().to_owned()),
        port,
        end_port,
    };
    if let Some(name) = &protocol.destination_named_port {
        let name = PortValue::Name(name.clone());
        let ports = Protocol::ALL.map(|protocol| port(protocol, Some(name.clone()), None));
        return Ok(ports.into());
    }
    let matches = [
        (Protocol::Tcp, &protocol.tcp),
        (Protocol::Udp, &protocol.udp),
        (Protocol::Sctp, &protocol.sctp),
    ];
    let matches = matches
        .into_iter()
        .filter_map(|(protocol, ports)| Some((protocol, ports.as_ref()?)));
    let ports: Vec<_> = matches
        .map(|(protocol, ports)| match &ports.destination_port {
            None => Ok(port(protocol, None, None)),
            Some(DestinationPort {
                number: Some(number),
                range: None,
            }) => Ok(port(protocol, Some(PortValue::Number(*number)), None)),
            Some(DestinationPort {
                number: None,
                range: Some(range),
            }) => {
                let first = PortValue::Number(range.start);
                Ok(port(protocol, Some(first), Some(range.end)))
            }
            Some(_) => Err(Reason::EmptyProtocol),
        })
        .collect::<Result<_, _>>()?;
    if ports.is_empty() {
        Err(Reason::EmptyProtocol)
    } else {
        Ok(ports)
    }
}
