//! Validates the rules of a ClusterNetworkPolicy.
//!
//! Peers and ports are translated to their NetworkPolicy equivalents, which the `rule` module
//! validates and converts. Only `nodes` and `domainNames` have no equivalent.

use std::sync::Arc;

use crate::cluster_spec::{ClusterPeer, ClusterProtocol, ClusterRule, PodPeer, ProtocolMatch};
use crate::definition::Definition;
use crate::direction::Direction;
use crate::domains::Domains;
use crate::object::Protocol;
use crate::problem::Reason;
use crate::rule::{self, Action, Invalid, PolicyRule};
use crate::selector::Selector;
use crate::spec::{IpBlock, PolicyPeer, PolicyPort, PortValue};

/// Converts the rules for one direction, and adds any invalid parts to `invalid`. A rule with an
/// invalid part fails closed, as the API requires: `Accept` matches nothing, and any other action
/// denies everything.
pub fn rules(
    direction: Direction,
    is_admin_tier: bool,
    rules: &[ClusterRule],
    invalid: &mut Vec<Invalid>,
) -> Vec<PolicyRule> {
    let mut converted = Vec::new();
    for (position, rule) in rules.iter().enumerate() {
        let action = parse_action(&rule.action);
        let is_accepting = action == Ok(Action::Accept);
        match action.and_then(|action| convert(direction, is_admin_tier, rule, action)) {
            Ok(rule) => converted.push(rule),
            Err(reason) => {
                let field = format!("{}[{position}]", direction.rules_field());
                invalid.push(Invalid::new(field, reason));
                if !is_accepting {
                    converted.push(PolicyRule::deny_all());
                }
            }
        }
    }
    converted
}

fn parse_action(text: &str) -> Result<Action, Reason> {
    match text {
        "Accept" => Ok(Action::Accept),
        "Pass" => Ok(Action::Pass),
        "Deny" => Ok(Action::Deny),
        other => Err(Reason::Action(other.to_owned())),
    }
}

fn convert(
    direction: Direction,
    is_admin_tier: bool,
    rule: &ClusterRule,
    action: Action,
) -> Result<PolicyRule, Reason> {
    let peers = match direction {
        Direction::Ingress => &rule.from,
        Direction::Egress => &rule.to,
    };
    let (domain_peers, other_peers): (Vec<_>, Vec<_>) = peers
        .iter()
        .flatten()
        .partition(|peer| peer.domain_names.is_some());
    let domains = if domain_peers.is_empty() {
        None
    } else {
        Some(domains(&domain_peers)?)
    };
    let has_named_port = rule
        .protocols
        .iter()
        .flatten()
        .any(|protocol| protocol.destination_named_port.is_some());
    // The API only allows `domainNames` in rules that meet all these conditions (NPEP-133).
    let may_have_domains = is_admin_tier
        && direction == Direction::Egress
        && action == Action::Accept
        && !has_named_port;
    if domains.is_some() && !may_have_domains {
        return Err(Reason::MisplacedDomainNames);
    }
    // `definitions` rejects an empty peer list, but that's valid if there are domain names.
    let has_only_domains = other_peers.is_empty() && domains.is_some();
    let peers = if has_only_domains {
        Vec::new()
    } else {
        definitions(direction, &other_peers)?
    };
    let mut ports = Vec::new();
    for protocol in rule.protocols.iter().flatten() {
        ports.extend(ports_of(protocol)?);
    }
    let converted =
        PolicyRule::with_definitions(direction, peers, &ports).map_err(|error| error.reason)?;
    Ok(PolicyRule {
        action,
        domains,
        ..converted
    })
}

/// The `domainNames` of all these peers, which must have no other field.
fn domains(peers: &[&ClusterPeer]) -> Result<Arc<Domains>, Reason> {
    let has_other_field = peers.iter().any(|peer| {
        peer.pods != PodPeer::default() || peer.networks.is_some() || peer.nodes.is_some()
    });
    if has_other_field {
        return Err(Reason::EmptyClusterPeer);
    }
    let patterns = peers
        .iter()
        .flat_map(|peer| peer.domain_names.iter().flatten())
        .map(String::as_str);
    Domains::new(patterns).map(Arc::new)
}

/// Builds the set definitions for peers without `domainNames`: pods and networks first, then nodes.
/// There must be at least one peer, and each must have exactly one field. The `Option` is only
/// there to match `PolicyRule::peers`; no element is `None` (all addresses).
fn definitions(
    direction: Direction,
    peers: &[&ClusterPeer],
) -> Result<Vec<Option<Arc<Definition>>>, Reason> {
    let mut nodes = Vec::new();
    let mut others = Vec::new();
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
    // No namespace is needed, because every pod peer in a ClusterNetworkPolicy has a namespace
    // selector.
    let others = rule::definitions(direction, "", &others).map_err(|error| error.reason)?;
    Ok([others, nodes].concat())
}

/// Translates pods or networks to NetworkPolicy peers: one for the pods, or one per CIDR.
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

/// Translates a pod selection to the equivalent NetworkPolicy peer.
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

/// Translates an element of `protocols` to NetworkPolicy ports.
fn ports_of(element: &ClusterProtocol) -> Result<Vec<PolicyPort>, Reason> {
    if let Some(name) = &element.destination_named_port {
        // The pod chooses the protocol of a named port, so the name is looked up for each protocol.
        let ports = Protocol::ALL.map(|protocol| PolicyPort {
            protocol: Some(protocol.name().to_owned()),
            port: Some(PortValue::Name(name.clone())),
            end_port: None,
        });
        return Ok(ports.into());
    }
    let mut ports = Vec::new();
    for (protocol, field) in [
        (Protocol::Tcp, &element.tcp),
        (Protocol::Udp, &element.udp),
        (Protocol::Sctp, &element.sctp),
    ] {
        if let Some(field) = field {
            ports.push(numeric_port(protocol, field)?);
        }
    }
    if ports.is_empty() {
        return Err(Reason::EmptyProtocol);
    }
    Ok(ports)
}

/// Translates a match on a single port, a port range, or all ports of a protocol.
fn numeric_port(protocol: Protocol, field: &ProtocolMatch) -> Result<PolicyPort, Reason> {
    let mut port = PolicyPort {
        protocol: Some(protocol.name().to_owned()),
        port: None,
        end_port: None,
    };
    let Some(destination) = &field.destination_port else {
        return Ok(port);
    };
    match (destination.number, &destination.range) {
        (Some(number), None) => port.port = Some(PortValue::Number(number)),
        (None, Some(range)) => {
            port.port = Some(PortValue::Number(range.start));
            port.end_port = Some(range.end);
        }
        (None, None) | (Some(_), Some(_)) => return Err(Reason::EmptyProtocol),
    }
    Ok(port)
}
