//! Resolves a name of another node in each running container, and on the host, through the server that a program there would ask.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;
use std::{fs, thread};

use cni::runtime::{Conflist, Runtime};
use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use inet::IpFamily;
use model::host::resolver_files::{DNS_PORT, parse_servers};
use model::socket::names::{ListedName, NameState, PATH};
use netlink::netns::Netns;

use super::context::{Context, wait_for};
use super::problem::Problem;
use crate::{client, docker, runtime};

/// The number of containers that are listed.
const LISTED: usize = 5;
const TIMEOUT: Duration = Duration::from_secs(2);
/// The stub resolver of systemd-resolved.
const STUB: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 53));

/// A container, and the server in its resolv.conf.
struct Client {
    name: String,
    netns: Netns,
    server: IpAddr,
}

pub fn check(context: &mut Context) -> Option<Vec<Problem>> {
    let (config, status) = (context.config, context.status.as_ref().ok()?);
    let list = Conflist::load(&config.conflist_path())
        .ok()
        .filter(|_| config.names)?;
    let clients = clients(&runtime::local(), &list);
    if clients.is_empty() {
        return None;
    }
    let listed: Vec<ListedName> = match wait_for(client::get(&config.run_dir, PATH)) {
        Ok(Ok(listed)) => listed,
        Ok(Err(error)) => return Some(vec![Problem::unknown("names", error)]),
        Err(error) => return Some(vec![Problem::unknown("names", error)]),
    };
    let active = listed
        .iter()
        .filter(|record| record.state == NameState::Active);
    let record =
        active.min_by_key(|record| (record.node == status.node, record.name.contains('.')))?;
    let full = format!("{}.{}", record.name, config.names_domain);
    let family = IpFamily::of(record.address);
    let examine = |client: &Client| {
        // Docker's containers have no search domain.
        let is_docker = client.server == docker::RESOLVER;
        let short = Some(&record.name).filter(|name| is_docker && !name.contains('.'));
        [Some(&full), short].into_iter().flatten().find_map(|name| {
            let result = client.netns.run(|| resolve(client.server, name, family));
            let error = result.unwrap_or_else(|error| Err(io::Error::other(error))).err()?;
            let cause = format!("it does not resolve {name} of node {}: {error}", record.node);
            let subject = format!("container {}", client.name);
            Some(if *name != full {
                Problem::warning(subject, cause, "use the name with its domain, or remove `ndots` from the container's DNS options")
            } else if is_docker {
                Problem::error(subject, cause, "journalctl -u heddle-docker; see the limits in docs/guides/docker.md")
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
            .chain(host(&full, family, &config.bridge))
            .collect(),
    )
}

fn clients(runtime: &Runtime, list: &Conflist) -> Vec<Client> {
    let of_docker = docker::containers_with_names(runtime, list).into_iter();
    let of_docker = of_docker.map(|(name, netns)| Client {
        name,
        netns,
        server: docker::RESOLVER,
    });
    let others = runtime.attachments(&list.name).into_iter();
    let others = others.filter(|conf| !conf.attachment.container_id.starts_with(docker::ID_PREFIX));
    let others = others.filter_map(|conf| {
        let result = runtime.cached_result(list, &conf).ok()??;
        Some(Client {
            netns: Netns::open(conf.netns.as_ref()?).ok()?,
            server: result.dns.nameservers.first()?.parse().ok()?,
            name: runtime::pod_name(&conf).unwrap_or(conf.attachment.container_id),
        })
    });
    of_docker.chain(others).collect()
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
