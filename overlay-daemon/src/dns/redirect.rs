//! Redirects port 53 of the gateway addresses to `names_port`. The server thus works beside one that holds port 53 of all addresses,
//! as dnsmasq and BIND do by default.
//!
//! The table also redirects the marked queries that dockerd forwards from this namespace: see `commands/docker-driver/src/queries.rs`.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use base::Protocol;
use cni::networks::NAME_SERVERS;
use ipnetwork::IpNetwork;
use itertools::Itertools;
use netlink::conntrack;
use netlink::nft::{
    Concatenation, DataMap, Element, Expr, Family, Hook, IpFamily, Key, KeyPart, Op, Table,
    Transaction, Type, Value,
};
use nix::unistd::geteuid;
use tracing::debug;

use super::DNS_PORT;
use crate::nft::{ManagedTable, delete_table};

pub const TABLE: Table = Table {
    family: Family::Inet,
    name: "heddle_dns",
};
const TCP: u8 = Protocol::Tcp.number();
const UDP: u8 = Protocol::Udp.number();
/// Before the port mappings of a container that publishes port 53 on all addresses.
const NAT_CHAINS: [(&str, Hook); 2] = [
    ("prerouting", Hook::DNAT_PREROUTING.shifted(-10)),
    (OUTPUT, Hook::DNAT_OUTPUT.shifted(-10)),
];
const OUTPUT: &str = "output";
const POSTROUTING: &str = "postrouting";
const RESPONSES: &str = "responses";

/// dockerd and the driver each create this directory when they start.
const DOCKER_DIRECTORY: &str = "/run/docker";

/// Whether the host's own queries can be those of Docker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Docker {
    Present,
    Absent,
}

impl Docker {
    pub fn detect() -> Self {
        if Path::new(DOCKER_DIRECTORY).exists() {
            Self::Present
        } else {
            Self::Absent
        }
    }
}

/// Writes the table, unless the kernel has it.
pub fn install(
    table: &mut impl ManagedTable,
    servers: &[IpAddr],
    port: u16,
    docker: Docker,
) -> netlink::Result<()> {
    let is_replaced =
        table.verify_or_replace(|transaction| fill(transaction, servers, port, docker))?;
    if is_replaced {
        delete_stale_flows(
            &servers
                .iter()
                .filter(|address| !address.is_loopback())
                .map(|address| (*address).into())
                .collect::<Vec<_>>(),
            port,
        );
    }
    Ok(())
}

/// Returns whether the table existed.
pub fn remove(cluster_cidrs: &[IpNetwork]) -> netlink::Result<bool> {
    let existed = delete_table(TABLE)?;
    if existed {
        delete_stale_flows(cluster_cidrs, DNS_PORT);
    }
    Ok(existed)
}

fn fill(transaction: &mut Transaction, servers: &[IpAddr], port: u16, docker: Docker) {
    let others = [
        (POSTROUTING, Hook::EARLY_SNAT_POSTROUTING),
        (RESPONSES, Hook::OUTPUT),
    ];
    for (name, hook) in NAT_CHAINS.into_iter().chain(others) {
        transaction.add_base_chain(name, hook);
    }
    for address in servers {
        // Port 53 of a loopback address belongs to the host's own resolver.
        if !address.is_loopback() {
            redirect_port(transaction, *address, port);
        }
        if docker == Docker::Present {
            redirect_docker(transaction, SocketAddr::new(*address, port));
        }
        // The table outlives the daemon, and any user can then bind the port.
        if geteuid().is_root() {
            let forged = Expr::source((*address).into(), Op::Equal)
                .then(Expr::source_port(port, Op::Equal))
                .then(Expr::sender_is_root(Op::NotEqual));
            transaction.add_rule(RESPONSES, forged.then(Expr::drop_packet()), None);
        }
    }
}

/// dockerd runs as root. Nothing else tells its queries from those of another program that sets the mark.
fn redirect_docker(transaction: &mut Transaction, server: SocketAddr) {
    let query = Expr::marked_dns_query(DNS_PORT).then(Expr::sender_is_root(Op::Equal));
    transaction.add_rule(OUTPUT, query.then(Expr::dnat_to(server)), None);
    // dockerd sends from any address of the host, and the server accepts only those of the cluster.
    let from_host = Expr::output_interface("lo", Op::Equal)
        .then(Expr::destination(server.ip().into(), Op::Equal))
        .then(Expr::marked_dns_query(server.port()));
    transaction.add_rule(
        POSTROUTING,
        from_host.then(Expr::snat_to(server.ip())),
        None,
    );
}

fn redirect_port(transaction: &mut Transaction, gateway: IpAddr, port: u16) {
    let family = IpFamily::of(gateway);
    let (name, key, value) = family.choose(
        ("servers-v4", Type::Ipv4Service, Type::Ipv4AddressPort),
        ("servers-v6", Type::Ipv6Service, Type::Ipv6AddressPort),
    );
    transaction.add_map(&DataMap { name, key, value });
    let further = NAME_SERVERS
        .iter()
        .map(IpAddr::V4)
        .filter(|_| gateway.is_ipv4());
    let elements: Vec<_> = further
        .chain([gateway])
        .cartesian_product([TCP, UDP])
        .map(|(address, protocol)| Element {
            value: Some(Value::AddressPort(gateway, port)),
            ..Key::service_at(address, protocol, DNS_PORT).into()
        })
        .collect();
    transaction.add_elements(name, &elements);
    let destination = Concatenation::new(
        family,
        &[KeyPart::Destination, KeyPart::Protocol, KeyPart::Port],
    );
    for (chain, _) in NAT_CHAINS {
        transaction.add_rule(chain, destination.dnat(name), None);
    }
}

/// A client that keeps its source port would keep its conntrack entry, and thus reach another port than `port`.
fn delete_stale_flows(servers: &[IpNetwork], port: u16) {
    let delete = |network: &IpNetwork| {
        let mut handle = conntrack::Handle::new()?;
        let mut flows = handle.connections(IpFamily::of(network.ip()), UDP, Some(DNS_PORT))?;
        flows.retain(|flow| {
            network.contains(flow.original.destination) && flow.reply.source_port != port
        });
        handle.delete(&flows)
    };
    if let Err(error) = servers.iter().try_for_each(delete) {
        debug!(%error, "cannot delete the conntrack entries of DNS queries");
    }
}
