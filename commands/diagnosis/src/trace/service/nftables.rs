//! Reads kube-proxy's table in `nftables` mode (kubernetes: `pkg/proxy/nftables/proxier.go`).

use foreign_rules::nat_rules;
use netlink::nft::{Element, Handle, Table, Value};

use super::chains::Chains;
use super::rules::{ProxyPort, ProxyRules};
use crate::trace::result::{Protocol, ProxyMode};

/// The maps from (address, protocol, port) or (protocol, port) to a Service's chain. The last two
/// hold the ports without endpoints, and reject their packets.
const MAPS: [&str; 4] = [
    "service-ips",
    "service-nodeports",
    "no-endpoint-services",
    "no-endpoint-nodeports",
];

/// Reads the ports of Services from kube-proxy's table.
pub fn read(nft: &mut Handle, table: Table) -> netlink::Result<ProxyRules> {
    let chains: Chains = nat_rules(nft, table)?.into_iter().collect();
    let mut ports = Vec::new();
    for map in MAPS {
        let elements = nft.elements(table, map)?.into_iter();
        ports.extend(elements.filter_map(|element| port(element, &chains)));
    }
    let addresses = nft.elements(table, "nodeport-ips")?.into_iter();
    // The table contains its own base chains, so no jump to the rules can be missing.
    Ok(ProxyRules {
        node_port_addresses: addresses
            .filter_map(|element| element.key.address())
            .collect(),
        ..ProxyRules::new(ProxyMode::Nftables, ports)
    })
}

/// Converts an element of one of the [`MAPS`] to a port. The Service's name comes from the
/// element's comment, or else from its chain's name.
fn port(element: Element, chains: &Chains) -> Option<ProxyPort> {
    let (address, protocol, port) = element.key.as_service()?;
    let chain = match element.value {
        Some(Value::Jump(chain)) => chain,
        _ => String::new(),
    };
    Some(ProxyPort {
        name: element.comment.unwrap_or_else(|| service_name(&chain)),
        address,
        port,
        protocol: Protocol::from_number(protocol)?,
        backends: chains.backends(&[chain]),
    })
}

/// Extracts `NAMESPACE/NAME:PORT` from a chain name of the form
/// `service-HASH-NAMESPACE/NAME/PROTOCOL/PORT`. `PORT` is empty for an unnamed port. If the chain
/// name was truncated, returns the part after the hash.
fn service_name(chain: &str) -> String {
    let after_hash = chain.splitn(3, '-').nth(2).unwrap_or(chain);
    let words: Vec<&str> = after_hash.split('/').collect();
    match words[..] {
        [namespace, name, _protocol, "", ..] => format!("{namespace}/{name}"),
        [namespace, name, _protocol, port, ..] => format!("{namespace}/{name}:{port}"),
        _ => after_hash.to_owned(),
    }
}
