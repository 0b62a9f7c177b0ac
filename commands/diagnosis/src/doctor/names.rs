//! Resolves a name of another node in each running container, and on the host, through the server that a program there would ask.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;
use std::{fs, thread};

use base::IpFamily;
use cni::networks::DEFAULT;
use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use node_api::socket::names::{ListedName, NameState, PATH};
use node_api::socket::networks::{self, ListedNetwork};
use node_host::resolver_files::{DNS_PORT, parse_servers};

use super::containers::{Client, clients, fetch};
use super::context::Context;
use super::problem::Problem;

/// The number of containers that are listed.
const LISTED: usize = 5;
const TIMEOUT: Duration = Duration::from_secs(2);
/// The stub resolver of systemd-resolved.
const STUB: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 53));

pub fn check(context: &mut Context) -> Option<Vec<Problem>> {
    let (config, status) = (context.config, context.status.as_ref().ok()?);
    let clients = clients(config)?;
    let mut listed: Vec<ListedName> = match fetch(config, PATH) {
        Ok(listed) => listed,
        Err(error) => return Some(vec![Problem::unknown("names", error)]),
    };
    listed.retain(|record| record.state == NameState::Active);
    listed.sort_by_key(|record| (record.node == status.node, record.name.contains('.')));
    let first = listed.first()?;
    // The check `networks` reports a failure.
    let networks: Vec<ListedNetwork> = fetch(config, networks::PATH).unwrap_or_default();
    let with_domain = |record: &ListedName| format!("{}.{}", record.name, config.names_domain);
    let examine = |client: &Client| {
        let own = client.networks(&networks);
        let record = listed
            .iter()
            .find(|record| own.contains(&record.network.as_deref().unwrap_or(DEFAULT)))?;
        let (full, family) = (with_domain(record), IpFamily::of(record.address));
        // Docker's containers have no search domain.
        let is_docker = client.server == docker_driver::RESOLVER;
        let short = Some(&record.name).filter(|name| is_docker && !name.contains('.'));
        [Some(&full), short].into_iter().flatten().find_map(|name| {
            let result = client.netns.run(|| resolve(client.server, name, family));
            let error = result.unwrap_or_else(|error| Err(io::Error::other(error))).err()?;
            let cause = format!("it does not resolve {name} of node {}: {error}", record.node);
            let subject = format!("container {}", client.name);
            Some(if *name != full {
                Problem::warning(subject, cause, "use the name with its domain, or remove `ndots` from the container's DNS options")
            } else if is_docker {
                Problem::error(subject, cause, "journalctl -u heddle-docker shows the cause; then restart the container")
            } else {
                Problem::error(subject, cause, format!("accept UDP port {} from {} in the host's firewall", config.names_port, config.bridge))
            })
        })
    };
    // Several at a time, because a dropped query takes the whole timeout.
    let batches = clients.chunks(LISTED).flat_map(|batch| {
        thread::scope(|scope| {
            let threads: Vec<_> = batch
                .iter()
                .map(|client| scope.spawn(|| examine(client)))
                .collect();
            Vec::from_iter(threads.into_iter().filter_map(|thread| thread.join().ok()?))
        })
    });
    Some(
        batches
            .take(LISTED)
            .chain(host(
                &with_domain(first),
                IpFamily::of(first.address),
                &config.bridge,
            ))
            .collect(),
    )
}

/// Only systemd-resolved is configured by the daemon.
fn host(name: &str, family: IpFamily, bridge: &str) -> Option<Problem> {
    let servers = parse_servers(&fs::read_to_string("/etc/resolv.conf").ok()?);
    servers.first().filter(|server| server.ip() == STUB)?;
    let error = resolve(STUB, name, family).err()?;
    Some(Problem::warning(
        "this host",
        format!("it does not resolve {name}: {error}"),
        format!("resolvectl status {bridge}"),
    ))
}

/// Succeeds if the server returns an address of this family.
fn resolve(server: IpAddr, name: &str, family: IpFamily) -> io::Result<()> {
    let kind = family.choose(RecordType::A, RecordType::AAAA);
    let mut query = Message::query();
    query.metadata.recursion_desired = true;
    query.add_query(Query::query(
        Name::from_ascii(format!("{name}.")).map_err(io::Error::other)?,
        kind,
    ));
    let any = IpFamily::of(server).choose(
        IpAddr::from(Ipv4Addr::UNSPECIFIED),
        Ipv6Addr::UNSPECIFIED.into(),
    );
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(SocketAddr::new(server, DNS_PORT))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.send(&query.to_vec().map_err(io::Error::other)?)?;
    let mut buffer = [0; 4096];
    let length = socket
        .recv(&mut buffer)
        .map_err(|error| match error.kind() {
            ErrorKind::WouldBlock => io::Error::other(format!("{server} does not respond")),
            _ => io::Error::other(format!("{server}: {error}")),
        })?;
    let response = Message::from_vec(&buffer[..length]).map_err(io::Error::other)?;
    if response
        .answers
        .iter()
        .any(|record| record.record_type() == kind)
    {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "{server} has no address for it ({})",
        response.metadata.response_code
    )))
}
