//! kube-proxy's rules in its mode `iptables` (kubernetes: `pkg/proxy/iptables/proxier.go`).

use std::collections::BTreeSet;

use foreign_rules::NatRule;

use super::chains::Chains;
use super::rules::{Backends, CHAIN, Port, Rules};
use crate::trace::result::{Protocol, ProxyMode};

const MASQUERADE: &str = "KUBE-MARK-MASQ";
const NODE_PORTS: &str = "KUBE-NODEPORTS";
/// In the table `filter`: node ports and external addresses without endpoints.
const EXTERNAL_SERVICES: &str = "KUBE-EXTERNAL-SERVICES";

pub fn interpret(nat: &Chains, filter: &Chains, mode: ProxyMode) -> Rules {
    let jumps = |chain| nat.rules(chain).iter().any(|rule| calls(rule, CHAIN));
    let mut rules = Rules {
        apply_to_pods: jumps("PREROUTING"),
        apply_to_node: jumps("OUTPUT"),
        ..Rules::new(mode, Vec::new())
    };
    for rule in nat.rules(CHAIN).iter().chain(nat.rules(NODE_PORTS)) {
        if calls(rule, NODE_PORTS) {
            rules.node_port_addresses.extend(rule.destination);
        } else if !calls(rule, MASQUERADE) {
            rules.ports.extend(port(rule, nat.backends(&rule.targets)));
        }
    }
    // Packets to ports without endpoints are rejected in the table `filter`.
    for rule in filter
        .rules(CHAIN)
        .iter()
        .chain(filter.rules(EXTERNAL_SERVICES))
    {
        if rule.comment.contains("has no endpoints") {
            rules.ports.extend(port(rule, Backends::default()));
        }
    }
    let addresses = rules.ports.iter().filter_map(|port| port.address);
    let known: BTreeSet<_> = addresses.chain(rules.node_port_addresses.clone()).collect();
    for rule in nat.all_rules() {
        let unknown = rule.destination.filter(|address| !known.contains(address));
        rules.incomplete.extend(unknown);
        rules.masquerades_all |=
            calls(rule, MASQUERADE) && rule.destination.is_some() && !rule.depends_on_source;
    }
    rules
}

fn calls(rule: &NatRule, chain: &str) -> bool {
    rule.targets.iter().any(|target| target == chain)
}

fn port(rule: &NatRule, backends: Backends) -> Option<Port> {
    Some(Port {
        name: rule.comment.split(' ').next()?.to_owned(),
        address: rule.destination,
        port: rule.port?,
        protocol: Protocol::from_number(rule.protocol?)?,
        backends,
    })
}
