//! Reads kube-proxy's rules in `iptables` mode (kubernetes: `pkg/proxy/iptables/proxier.go`).

use std::collections::BTreeSet;

use foreign_rules::NatRule;

use super::chains::Chains;
use super::rules::{Backends, CHAIN, ProxyPort, ProxyRules};
use crate::trace::result::{Protocol, ProxyMode};

const MASQUERADE: &str = "KUBE-MARK-MASQ";
const NODE_PORTS: &str = "KUBE-NODEPORTS";
/// The `filter` table's chain for node ports and external addresses without endpoints.
const EXTERNAL_SERVICES: &str = "KUBE-EXTERNAL-SERVICES";

/// Finds the Service ports in the `nat` and `filter` tables.
pub fn interpret(nat: &Chains, filter: &Chains, mode: ProxyMode) -> ProxyRules {
    let jumps_to_services = |chain| nat.rules(chain).iter().any(|rule| calls(rule, CHAIN));
    let mut rules = ProxyRules {
        apply_to_pods: jumps_to_services("PREROUTING"),
        apply_to_node: jumps_to_services("OUTPUT"),
        ..ProxyRules::new(mode, Vec::new())
    };
    // A jump to the node port chain identifies an address that serves node ports. A rule that marks
    // packets for masquerading only repeats another rule's port. Every other rule sends a port to
    // its endpoints.
    for rule in nat.rules(CHAIN).iter().chain(nat.rules(NODE_PORTS)) {
        if calls(rule, NODE_PORTS) {
            rules.node_port_addresses.extend(rule.destination);
        } else if !calls(rule, MASQUERADE) {
            rules.ports.extend(port(rule, nat.backends(&rule.targets)));
        }
    }
    // Packets to ports without endpoints are rejected in the `filter` table.
    let filter_rules = filter
        .rules(CHAIN)
        .iter()
        .chain(filter.rules(EXTERNAL_SERVICES));
    for rule in filter_rules {
        if rule.comment.contains("has no endpoints") {
            rules.ports.extend(port(rule, Backends::default()));
        }
    }
    // If an address only appears in other rules, the rule for its port has gone missing.
    let mut known: BTreeSet<_> = rules.ports.iter().filter_map(|port| port.address).collect();
    known.extend(rules.node_port_addresses.iter().copied());
    rules.incomplete = nat
        .all_rules()
        .filter_map(|rule| rule.destination)
        .filter(|address| !known.contains(address))
        .collect();
    // With `--masquerade-all`, the rule that marks packets to a Service doesn't match on their
    // source.
    rules.masquerades_all = nat.all_rules().any(|rule| {
        calls(rule, MASQUERADE) && rule.destination.is_some() && !rule.depends_on_source
    });
    rules
}

/// Whether the rule jumps to the chain.
fn calls(rule: &NatRule, chain: &str) -> bool {
    rule.targets.iter().any(|target| target == chain)
}

/// The Service port that a rule matches, if any. The first word of kube-proxy's comment is the
/// Service's name.
fn port(rule: &NatRule, backends: Backends) -> Option<ProxyPort> {
    Some(ProxyPort {
        name: rule.comment.split(' ').next()?.to_owned(),
        address: rule.destination,
        port: rule.port?,
        protocol: Protocol::from_number(rule.protocol?)?,
        backends,
    })
}
