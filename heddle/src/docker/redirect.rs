//! Redirects the DNS queries of containers to the daemon.
//!
//! A driver cannot set the name servers of a container. Docker's resolver forwards unknown names to those of the host, from the
//! container's namespace. Only these queries are redirected, so `--dns` with another server still applies.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use netlink::nft::{
    Chain, Concatenation, DataMap, Element, Expr, Family, Hook, IpFamily, Key, KeyPart, Table,
    Transaction, Type, Value,
};
use nix::libc::{IPPROTO_TCP, IPPROTO_UDP};
use overlay_daemon::nft::{KernelTable, ManagedTable, delete_table};

use super::endpoint::Endpoint;

const TABLE: Table = Table {
    family: Family::Inet,
    name: "heddle_docker",
};
const CHAIN: &str = "prerouting";
const DNS_PORT: u16 = 53;

/// The daemon's address, by the addresses of a container and of a name server.
type Redirections = BTreeMap<(IpAddr, IpAddr), SocketAddr>;

/// Makes the table match these endpoints. It exists only while there is something to redirect. `port` is `names_port`: the daemon's
/// own translation of port 53 does not apply to a connection that is already translated.
pub fn write(endpoints: &[Endpoint], port: u16) -> netlink::Result<()> {
    let redirections = redirections(endpoints, port);
    if redirections.is_empty() {
        return delete_table(TABLE).map(drop);
    }
    let mut table = KernelTable::unmonitored(TABLE)?;
    if !table.verify(|transaction| fill(transaction, &redirections))? {
        table.replace(|transaction| fill(transaction, &redirections))?;
    }
    Ok(())
}

fn redirections(endpoints: &[Endpoint], port: u16) -> Redirections {
    let mut all = Redirections::new();
    for endpoint in endpoints {
        for ip in endpoint.ips() {
            let Some(daemon) = endpoint.name_server(ip) else {
                continue;
            };
            let source = ip.address.ip();
            let resolvers = endpoint.details.resolvers.iter();
            let resolvers =
                resolvers.filter(|it| it.is_ipv4() == source.is_ipv4() && !it.is_loopback());
            all.extend(resolvers.map(|it| ((source, *it), SocketAddr::new(daemon, port))));
        }
    }
    all
}

fn fill(transaction: &mut Transaction, redirections: &Redirections) {
    transaction.add_chain(&Chain {
        name: CHAIN,
        hook: Some(Hook::DNAT_PREROUTING),
    });
    for (family, name, key, value) in [
        (
            IpFamily::Ipv4,
            "resolvers4",
            Type::Ipv4Pair,
            Type::Ipv4AddressPort,
        ),
        (
            IpFamily::Ipv6,
            "resolvers6",
            Type::Ipv6Pair,
            Type::Ipv6AddressPort,
        ),
    ] {
        transaction.add_map(&DataMap { name, key, value });
        let elements: Vec<_> = redirections
            .iter()
            .filter(|(_, daemon)| daemon.is_ipv4() == (family == IpFamily::Ipv4))
            .map(|((source, resolver), daemon)| Element {
                key: Key::from(*source).with_address(*resolver),
                value: Some(Value::AddressPort(daemon.ip(), daemon.port())),
                comment: None,
            })
            .collect();
        transaction.add_elements(name, &elements);
        let addresses = Concatenation::new(family, &[KeyPart::Source, KeyPart::Destination]);
        for protocol in [IPPROTO_UDP as u8, IPPROTO_TCP as u8] {
            let queries = Expr::destination_ports(protocol, DNS_PORT, DNS_PORT);
            transaction.add_rule(CHAIN, queries.then(addresses.dnat(name)), None);
        }
    }
}
