//! Redirects port 53 of the gateway addresses to `names_port`. This lets our server coexist with
//! one that binds port 53 on all addresses, as dnsmasq and BIND do by default.
//!
//! The table also redirects container queries that dockerd forwards from this namespace. Heddle's
//! Docker driver *marks* these by setting a reserved flag bit; see
//! `commands/docker-driver/src/queries.rs`.

use std::net::{IpAddr, SocketAddr};

use base::Protocol;
use cni::networks::NAME_SERVERS;
use ipnetwork::IpNetwork;
use netlink::conntrack;
use netlink::nft::{
    Concatenation, DataMap, Element, Expr, Family, Hook, IpFamily, Key, KeyPart, Op, Table,
    Transaction, Type, Value,
};
use nix::unistd::geteuid;
use node_host::resolver_files::DNS_PORT;
use tracing::debug;

use crate::nft::delete_table;

pub const TABLE: Table = Table::new(Family::Inet, "heddle_dns");
const TCP: u8 = Protocol::Tcp.number();
const UDP: u8 = Protocol::Udp.number();
/// The chains that redirect. They run before the port mappings of a container that publishes port
/// 53 on all addresses.
const NAT_CHAINS: [(&str, Hook); 2] = [
    ("prerouting", Hook::DNAT_PREROUTING.shifted(-10)),
    (OUTPUT, Hook::DNAT_OUTPUT.shifted(-10)),
];
const OUTPUT: &str = "output";
const POSTROUTING: &str = "postrouting";
const RESPONSES: &str = "responses";
const ZONE: &str = "zone-of-docker";

/// Whether queries sent from the host may come from Docker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Docker {
    /// `has_zones` says whether the kernel has conntrack zones.
    Present {
        has_zones: bool,
    },
    Absent,
}

/// Deletes the table and the connections it redirected. Returns whether the table existed.
pub fn remove(cluster_cidrs: &[IpNetwork]) -> netlink::Result<bool> {
    let existed = delete_table(TABLE)?;
    if existed {
        // Without the table, any entry that points to a port other than 53 is stale.
        delete_stale_connections(cluster_cidrs, DNS_PORT);
    }
    Ok(existed)
}

/// Fills an empty table for a server that listens on `port` at each address in `servers`.
pub fn fill(transaction: &mut Transaction, servers: &[IpAddr], port: u16, docker: Docker) {
    for (name, hook) in NAT_CHAINS {
        transaction.add_base_chain(name, hook);
    }
    transaction.add_base_chain(POSTROUTING, Hook::EARLY_SNAT_POSTROUTING);
    transaction.add_base_chain(RESPONSES, Hook::OUTPUT);
    if docker == (Docker::Present { has_zones: true }) {
        transaction.add_base_chain(ZONE, Hook::RAW_OUTPUT);
        let rule = queries_of_docker().then(Expr::track_dns_query_separately());
        transaction.add_rule(ZONE, rule, None);
    }
    for address in servers {
        // Port 53 of a loopback address belongs to the host's own resolver.
        if !address.is_loopback() {
            redirect_port(transaction, *address, port);
        }
        if docker != Docker::Absent {
            redirect_docker(transaction, SocketAddr::new(*address, port));
        }
        // The table outlives the daemon, and any user could then bind the port. Drop responses that
        // don't come from root.
        if geteuid().is_root() {
            let forged = Expr::source_port(port, Op::Equal)
                .then(Expr::source((*address).into(), Op::Equal))
                .then(Expr::sender_is_root(Op::NotEqual));
            transaction.add_rule(RESPONSES, forged.then(Expr::drop_packet()), None);
        }
    }
}

/// Matches marked queries sent by root. dockerd runs as root, and nothing else distinguishes it
/// from another program that sets the mark.
fn queries_of_docker() -> Expr {
    Expr::marked_dns_query(DNS_PORT).then(Expr::sender_is_root(Op::Equal))
}

fn redirect_docker(transaction: &mut Transaction, server: SocketAddr) {
    let redirection = queries_of_docker().then(Expr::dnat_to(server));
    transaction.add_rule(OUTPUT, redirection, None);
    // dockerd may send from any host address, but the server only accepts cluster addresses.
    let from_host = Expr::output_interface("lo", Op::Equal)
        .then(Expr::destination(server.ip().into(), Op::Equal))
        .then(Expr::marked_dns_query(server.port()));
    transaction.add_rule(
        POSTROUTING,
        from_host.then(Expr::snat_to(server.ip())),
        None,
    );
}

/// Redirects port 53 of a gateway address to `port`. For IPv4, the additional [`NAME_SERVERS`] are
/// redirected there too.
fn redirect_port(transaction: &mut Transaction, gateway: IpAddr, port: u16) {
    let family = IpFamily::of(gateway);
    let map = DataMap {
        name: family.choose("servers-v4", "servers-v6"),
        key: family.choose(Type::Ipv4Service, Type::Ipv6Service),
        value: family.choose(Type::Ipv4AddressPort, Type::Ipv6AddressPort),
    };
    transaction.add_map(&map);
    let mut addresses = Vec::new();
    if gateway.is_ipv4() {
        addresses.extend(NAME_SERVERS.iter().map(IpAddr::V4));
    }
    addresses.push(gateway);
    let mut elements = Vec::new();
    for address in addresses {
        for protocol in [TCP, UDP] {
            elements.push(Element {
                value: Some(Value::AddressPort(gateway, port)),
                ..Key::service_at(address, protocol, DNS_PORT).into()
            });
        }
    }
    transaction.add_elements(map.name, &elements);
    let destination = Concatenation::new(
        family,
        &[KeyPart::Destination, KeyPart::Protocol, KeyPart::Port],
    );
    for (chain, _) in NAT_CHAINS {
        let rule = Expr::destination_port(DNS_PORT).then(destination.dnat(map.name));
        transaction.add_rule(chain, rule, None);
    }
}

/// Deletes the conntrack entries for UDP queries to port 53 of `servers` that end up at a port
/// other than `port`. Otherwise, a client that reuses its source port would keep its entry and
/// never see a change in the redirection.
pub fn delete_stale_connections(servers: &[IpNetwork], port: u16) {
    let delete = |network: &IpNetwork| {
        let mut handle = conntrack::Handle::new()?;
        let family = IpFamily::of(network.ip());
        let mut queries = handle.connections(family, UDP, Some(DNS_PORT))?;
        queries.retain(|query| {
            network.contains(query.original.destination) && query.reply.source_port != port
        });
        handle.delete(&queries)
    };
    if let Err(error) = servers.iter().try_for_each(delete) {
        debug!(%error, "cannot delete the conntrack entries of DNS queries");
    }
}
