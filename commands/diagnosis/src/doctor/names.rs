//! Resolves a name from another node in each running container and on the host, using the server
//! that a program there would ask.

mod namesakes;

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr};
use std::thread;
use std::time::Duration;

use base::IpFamily;
use cni::networks::DEFAULT;
use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use ipnetwork::IpNetwork;
use local_node::kernel::dns_option_advice;
use node_api::config::Config;
use node_api::socket::names::{ListedName, NameState, PATH};
use node_api::socket::networks::{self, ListedNetwork};
use node_host::resolver_files::{DNS_PORT, configured_servers};

use self::namesakes::Namesakes;
use super::containers::{RunningContainer, fetch, running_containers};
use super::context::Context;
use super::problem::NodeProblem;
use crate::addresses::connect_udp;

/// The maximum number of containers to list.
const LISTED: usize = 5;
/// How many containers are examined in parallel. A dropped query takes the whole timeout.
const BATCH_SIZE: usize = 5;
const MAX_RESPONSE_LENGTH: usize = 4096;
const TIMEOUT: Duration = Duration::from_secs(2);
/// systemd-resolved's stub resolver.
const STUB: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 53));

/// `None` unless the daemon runs, this node has containers, and the cluster has an active name.
pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let config = context.config;
    let status = context.daemon_status()?;
    let containers = running_containers(config)?;
    let mut records: Vec<ListedName> = match fetch(config, PATH) {
        Ok(records) => records,
        Err(error) => return Some(vec![NodeProblem::unknown("names", error)]),
    };
    records.retain(|record| record.state == NameState::Active);
    // Put the best test candidates first (`false` sorts before `true`): names from other nodes, and
    // within that group, names without a dot.
    records.sort_by_key(|record| (record.node == status.node, record.name.contains('.')));
    let best_record = records.first()?;
    // The `networks` check reports this error.
    let networks: Vec<ListedNetwork> = fetch(config, networks::PATH).unwrap_or_default();

    let mut problems = Vec::new();
    let examine = |container: &RunningContainer| {
        examine_container(config, &status.pod_cidrs, container, &records, &networks)
    };
    for batch in containers.chunks(BATCH_SIZE) {
        problems.extend(in_parallel(batch, &examine));
        if problems.len() >= LISTED {
            break;
        }
    }
    let namesakes = Namesakes::new(&status.node, &records, &networks);
    problems.extend(
        containers
            .iter()
            .filter_map(|it| examine_namesakes(config, it, &namesakes))
            .take(LISTED),
    );
    problems.truncate(LISTED);
    problems.extend(examine_host(config, best_record));
    Some(problems)
}

fn in_parallel(
    containers: &[RunningContainer],
    examine: &(impl Fn(&RunningContainer) -> Option<NodeProblem> + Sync),
) -> Vec<NodeProblem> {
    thread::scope(|scope| {
        let threads: Vec<_> = containers
            .iter()
            .map(|container| scope.spawn(move || examine(container)))
            .collect();
        // Joining fails only after a panic, whose message is already on stderr.
        threads
            .into_iter()
            .filter_map(|thread| thread.join().ok().flatten())
            .collect()
    })
}

/// Resolves, inside a container, the first of `records` that is in one of the container's networks.
fn examine_container(
    config: &Config,
    pod_cidrs: &[IpNetwork],
    container: &RunningContainer,
    records: &[ListedName],
    networks: &[ListedNetwork],
) -> Option<NodeProblem> {
    let own_networks = container.networks(networks);
    let record = records
        .iter()
        .find(|record| own_networks.contains(&record.network.as_deref().unwrap_or(DEFAULT)))?;
    let subject = format!("container {}", container.name);
    // Docker gives each container its own resolver, at a fixed loopback address.
    let is_docker = container.name_server == docker_driver::RESOLVER;
    if let Some(cause) = failure_in(container, &full_name(config, record), record) {
        let remedy = if is_docker {
            match container.netns.run(|| dns_option_advice(pod_cidrs)) {
                Ok(Some(advice)) => advice,
                _ => "journalctl -u heddle-docker shows the cause; then restart the container"
                    .to_owned(),
            }
        } else {
            format!(
                "accept UDP port {} from {} in the host's firewall",
                config.names_port, config.bridge
            )
        };
        return Some(NodeProblem::error(subject, cause, remedy));
    }
    // Docker's containers have no search domain, so their server must also resolve a name without
    // the domain.
    if !is_docker || record.name.contains('.') {
        return None;
    }
    let cause = failure_in(container, &record.name, record)?;
    let remedy = "use the name with its domain, or remove `ndots` from the container's DNS options";
    Some(NodeProblem::warning(subject, cause, remedy))
}

/// Warns if Docker's resolver, which answers before Heddle is asked, picks a container of another
/// project.
fn examine_namesakes(
    config: &Config,
    container: &RunningContainer,
    namesakes: &Namesakes,
) -> Option<NodeProblem> {
    if container.name_server != docker_driver::RESOLVER {
        return None;
    }
    namesakes.of(&container.name).find_map(|namesake| {
        let query = || resolve(container.name_server, namesake.name, IpFamily::of(namesake.address));
        let answer = container.netns.run(query).ok()?.ok()?;
        let (name, stranger, meant) = (namesake.name, namesake.container, namesake.closer);
        answer.contains(&namesake.address).then(|| NodeProblem::warning(
            format!("container {}", container.name),
            format!("Docker resolves {name} to {stranger}, although {meant} shares more networks with it"),
            format!("use {name}.{}, or take {stranger} off the shared network", config.names_domain),
        ))
    })
}

/// Explains why the container cannot resolve `name`, which is one form of `record`'s name. Returns
/// `None` if it resolves.
fn failure_in(container: &RunningContainer, name: &str, record: &ListedName) -> Option<String> {
    let family = IpFamily::of(record.address);
    let error = match container
        .netns
        .run(|| resolve(container.name_server, name, family))
    {
        Ok(Ok(_)) => return None,
        Ok(Err(query_error)) => query_error.to_string(),
        Err(netns_error) => netns_error.to_string(),
    };
    Some(format!(
        "it does not resolve {name} of node {}: {error}",
        record.node
    ))
}

/// The record's name with the cluster's domain appended.
fn full_name(config: &Config, record: &ListedName) -> String {
    format!("{}.{}", record.name, config.names_domain)
}

/// Resolves a name on the host, if the host uses systemd-resolved. The daemon configures no other
/// resolver.
fn examine_host(config: &Config, record: &ListedName) -> Option<NodeProblem> {
    if configured_servers().first()?.ip() != STUB {
        return None;
    }
    let name = full_name(config, record);
    let Err(error) = resolve(STUB, &name, IpFamily::of(record.address)) else {
        return None;
    };
    Some(NodeProblem::warning(
        "this host",
        format!("it does not resolve {name}: {error}"),
        format!("resolvectl status {}", config.bridge),
    ))
}

/// Sends one query from the calling thread's network namespace. Fails unless the server returns an
/// address in `family`.
fn resolve(server: IpAddr, name: &str, family: IpFamily) -> io::Result<Vec<IpAddr>> {
    let kind = family.choose(RecordType::A, RecordType::AAAA);
    let mut query = Message::query();
    query.metadata.recursion_desired = true;
    let absolute_name = Name::from_ascii(format!("{name}.")).map_err(io::Error::other)?;
    query.add_query(Query::query(absolute_name, kind));
    let socket = connect_udp(server, DNS_PORT, TIMEOUT)?;
    socket.send(&query.to_vec().map_err(io::Error::other)?)?;
    let mut buffer = [0; MAX_RESPONSE_LENGTH];
    let length = socket
        .recv(&mut buffer)
        .map_err(|error| match error.kind() {
            ErrorKind::WouldBlock => io::Error::other(format!("{server} is not responding")),
            _ => io::Error::other(format!("{server}: {error}")),
        })?;
    let response = Message::from_vec(&buffer[..length]).map_err(io::Error::other)?;
    let answers = response
        .answers
        .iter()
        .filter(|it| it.record_type() == kind);
    let addresses: Vec<_> = answers.filter_map(|it| it.data.ip_addr()).collect();
    if !addresses.is_empty() {
        return Ok(addresses);
    }
    Err(io::Error::other(format!(
        "{server} has no address for it ({})",
        response.metadata.response_code
    )))
}
