//! kube-proxy's table in its mode `nftables` (kubernetes: `pkg/proxy/nftables/proxier.go`).

use foreign_rules::nat_rules;
use netlink::nft::{Element, Handle, Table, Value};

use super::chains::Chains;
use super::rules::{Port, Rules};
use crate::trace::result::{Protocol, ProxyMode};

/// Maps from (address, protocol, port), or from (protocol, port), to the chain of a Service. The last two reject.
const MAPS: [&str; 4] = [
    "service-ips",
    "service-nodeports",
    "no-endpoint-services",
    "no-endpoint-nodeports",
];

pub fn read(nft: &mut Handle, table: Table) -> netlink::Result<Rules> {
    let chains: Chains = nat_rules(nft, table)?.into_iter().collect();
    let mut ports = Vec::new();
    for map in MAPS {
        let elements = nft.elements(table, map)?.into_iter();
        ports.extend(elements.filter_map(|element| port(element, &chains)));
    }
    let addresses = nft.elements(table, "nodeport-ips")?.into_iter();
    // The table contains its own base chains, so no jump to the rules can be missing.
    Ok(Rules {
        node_port_addresses: addresses.filter_map(|one| one.key.address()).collect(),
        ..Rules::new(ProxyMode::Nftables, ports)
    })
}

/// The name of the Service is in the element's comment or in the name of its chain.
fn port(element: Element, chains: &Chains) -> Option<Port> {
    let (address, protocol, port) = element.key.as_service()?;
    let chain = match element.value {
        Some(Value::Jump(chain)) => chain,
        _ => String::new(),
    };
    Some(Port {
        name: element.comment.unwrap_or_else(|| service_name(&chain)),
        address,
        port,
        protocol: Protocol::from_number(protocol)?,
        backends: chains.backends(&[chain]),
    })
}

/// From `service-HASH-namespace/name/protocol/port`, which may be truncated.
fn service_name(chain: &str) -> String {
    let named = chain.splitn(3, '-').nth(2).unwrap_or(chain);
    let mut words = named.split('/');
    match (words.next(), words.next(), words.nth(1)) {
        (Some(namespace), Some(name), Some("")) => format!("{namespace}/{name}"),
        (Some(namespace), Some(name), Some(port)) => format!("{namespace}/{name}:{port}"),
        _ => named.to_owned(),
    }
}
