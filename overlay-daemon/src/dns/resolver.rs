//! Produces the response to a query: at once, or after waiting for other nodes or for the host's
//! servers.
//!
//! The client's address determines which networks it sees. The name is looked up in the container
//! zone first. Other names go straight to the container's chosen servers, if it has any. Otherwise
//! they are looked up in the host's `/etc/hosts`, and then forwarded to the host's servers. A
//! container with only internal networks cannot resolve names outside the zone.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use base::{subnet_of, with_prefix};
use cni::admission;
use hickory_proto::op::ResponseCode;
use ipnetwork::IpNetwork;
use node_api::config::{Config, SOCKET};
use node_api::{gateway, overlay_addresses};
use node_host::resolver_files::{ChosenServers, DNS_PORT, parse_servers};
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::counters::{Outcome, QueryCounters};
use super::forward::Forwarder;
use super::host_files::{FollowedFile, Hosts, MAX_SERVERS};
use super::message::Query;
use super::node_names::NodeNames;
use super::zone::{Lookup, Zone, look_up_in_hosts};
use crate::core::State;
use crate::membership::source::OwnNode;
use crate::names::outputs::{LocalLookups, LocalResidents, Unnamed};
use crate::names::scope::Viewer;

/// How long a query for an unknown name waits for the other nodes' names to arrive after the daemon
/// starts, or for those of its own container.
const MAX_WAIT_FOR_NAMES: Duration = Duration::from_secs(2);
const NAMES_POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub struct Resolver {
    zone: Zone,
    /// Each cluster CIDR, with the prefix length of the pod CIDRs in it.
    node_prefixes: Vec<(IpNetwork, u8)>,
    local_residents: watch::Receiver<LocalResidents>,
    local_lookups: watch::Receiver<LocalLookups>,
    unnamed: watch::Receiver<Unnamed>,
    /// The path of the daemon's socket. The `networks` feature lists the addresses that have rules
    /// in a file next to it.
    socket: PathBuf,
    /// The host's name servers.
    servers: Mutex<FollowedFile<Vec<SocketAddr>>>,
    /// The servers given to `docker run --dns`.
    chosen_servers: Mutex<FollowedFile<ChosenServers>>,
    hosts: Mutex<FollowedFile<Hosts>>,
    forwarder: Forwarder,
    random: Mutex<StdRng>,
    counters: QueryCounters,
}

#[derive(Debug)]
pub enum Resolution {
    Ready(Vec<u8>),
    /// [`Resolver::complete`] has to wait for the response.
    Pending(Awaited),
}

#[derive(Clone, Debug)]
pub enum Awaited {
    /// The names of the other nodes, or of the client.
    Names,
    /// The response of one of these servers.
    Servers(Vec<SocketAddr>),
}

impl Resolver {
    pub fn new(config: &Config, state: &State, random: StdRng) -> Self {
        // All pod CIDRs in a cluster CIDR have the same prefix length, so look at the first.
        let prefixes = config
            .cidrs_of_slot(0)
            .into_iter()
            .map(|cidr| cidr.prefix());
        let chosen_servers = config.run_dir.join(ChosenServers::FILE);
        let chosen_servers = FollowedFile::new(chosen_servers, ChosenServers::parse);
        Self {
            zone: Zone {
                domain: config.names_domain.clone(),
                cluster_cidrs: config.cluster_cidrs.clone(),
                directory: state.shared(),
                nodes: NodeNames {
                    own_name: config.node_name.clone(),
                    own_endpoints: state.shared::<OwnNode>().endpoints.subscribe(),
                    membership: state.watch(),
                },
            },
            node_prefixes: config.cluster_cidrs.iter().copied().zip(prefixes).collect(),
            local_residents: state.watch(),
            local_lookups: state.watch(),
            unnamed: state.watch(),
            socket: config.run_dir.join(SOCKET),
            servers: Mutex::new(FollowedFile::new("/etc/resolv.conf", parse_servers)),
            chosen_servers: Mutex::new(chosen_servers.without_delay()),
            hosts: Mutex::new(FollowedFile::new("/etc/hosts", Hosts::parse)),
            forwarder: Forwarder::default(),
            random: Mutex::new(random),
            counters: state.shared(),
        }
    }

    /// The zones whose queries are never forwarded.
    pub fn zones(&self) -> Vec<String> {
        self.zone.apexes()
    }

    /// Responds to a query if this node knows the answer, and otherwise says what to wait for.
    pub fn respond(&self, query: &Query, client: IpAddr) -> Resolution {
        if query.is_to_be_repeated() {
            // SERVFAIL makes the container ask again from its own address, which tells us its
            // networks.
            return Resolution::Ready(query.error(ResponseCode::ServFail));
        }
        let Some(viewer) = self.viewer(query, client) else {
            return Resolution::Ready(self.fail(query));
        };
        // This is read first, because it changes after the directory.
        let is_unnamed = self.unnamed.borrow().0.contains(&client);
        let mut lookup = self.zone.look_up(query, &viewer);
        if matches!(lookup, Lookup::Foreign) {
            // As with Docker's own internal networks, other names do not resolve.
            if viewer.is_internal() {
                return Resolution::Ready(self.fail(query));
            }
            if let Some(servers) = self.servers_chosen_by(client) {
                // We cannot reach the container's own server. It is next in its resolv.conf.
                if servers.iter().any(IpAddr::is_loopback) {
                    self.counters.count(Outcome::Refused);
                    return Resolution::Ready(query.error(ResponseCode::Refused));
                }
                let servers = servers.into_iter().flat_map(|it| self.sockets_of(it));
                return Resolution::Pending(Awaited::Servers(servers.collect()));
            }
            lookup = look_up_in_hosts(query, &self.hosts.lock().read());
        }
        match lookup {
            Lookup::Found(mut records) => {
                records.shuffle(&mut *self.random.lock());
                self.counters.count(Outcome::Answered);
                Resolution::Ready(self.zone.respond(query, Some(&records)))
            }
            Lookup::Missing if is_unnamed => Resolution::Pending(Awaited::Names),
            Lookup::Missing => {
                self.counters.count(Outcome::Missing);
                Resolution::Ready(self.zone.respond(query, None))
            }
            Lookup::Undecided => Resolution::Pending(Awaited::Names),
            Lookup::Foreign => Resolution::Pending(Awaited::Servers(self.servers_of_host())),
        }
    }

    /// Waits for the response to a query that [`Self::respond`] left pending. Returns SERVFAIL on
    /// timeout.
    pub async fn complete(&self, query: &Query, client: IpAddr, awaited: Awaited) -> Vec<u8> {
        let response = match awaited {
            Awaited::Names => self.wait_for_names(query, client).await,
            Awaited::Servers(servers) => self.forward(query, &servers).await,
        };
        response.unwrap_or_else(|| self.fail(query))
    }

    /// Counts a failure and returns a SERVFAIL response.
    fn fail(&self, query: &Query) -> Vec<u8> {
        self.counters.count(Outcome::Failed);
        query.error(ResponseCode::ServFail)
    }

    /// Identifies the client. A marked query from the host is attributed to an unspecified
    /// container in the default network. Returns `None` if the client's networks are unknown.
    fn viewer(&self, query: &Query, client: IpAddr) -> Option<Viewer> {
        if self.is_host(client) && !query.is_marked() {
            return Some(Viewer::Host);
        }
        let container = |networks, addresses| {
            let lookups = self.local_lookups.borrow();
            let namespace = lookups.0.get(&client).and_then(|it| it.namespace.clone());
            Some(Viewer::Container {
                networks,
                namespace,
                addresses,
            })
        };
        // Check the leases first: the directory has no local residents until this node knows its
        // CIDRs.
        let are_leases_readable = match &self.local_residents.borrow().0 {
            Some(residents) => {
                if let Some(local) = residents.get(&client) {
                    let own = residents
                        .iter()
                        .filter(|(_, it)| it.container == local.container);
                    let own = own.map(|(address, _)| *address).collect();
                    return container(local.resident.networks.clone(), own);
                }
                true
            }
            None => false,
        };
        let networks = self.zone.directory.read().networks(client);
        // The directory puts the client in the default network only, but that may be outdated if
        // the leases are unreadable.
        if networks.are_default() && !are_leases_readable && self.may_have_rules(client) {
            return None;
        }
        container(networks, Vec::new())
    }

    /// Whether an address belongs to a host rather than a container: it is outside the cluster
    /// CIDRs, or is a node's VXLAN or gateway address.
    fn is_host(&self, address: IpAddr) -> bool {
        match self.pod_cidr_of(address) {
            Some(cidr) => overlay_addresses(cidr).any(|of_node| of_node == address),
            None => true,
        }
    }

    /// Whether the kernel's rules may place a local address in a non-default network.
    fn may_have_rules(&self, client: IpAddr) -> bool {
        // The function takes the path of the socket, and reads the file beside it.
        match admission::ruled_addresses(&self.socket) {
            Ok(ruled) => ruled.contains_key(&client),
            // Better to fail the query than answer it for the wrong network. `names` already warns
            // about the unreadable leases.
            Err(_) => true,
        }
    }

    /// Looks the name up again until the directory has it or is complete. `None` after
    /// [`MAX_WAIT_FOR_NAMES`].
    async fn wait_for_names(&self, query: &Query, client: IpAddr) -> Option<Vec<u8>> {
        let deadline = Instant::now() + MAX_WAIT_FOR_NAMES;
        while Instant::now() < deadline {
            sleep(NAMES_POLL_INTERVAL).await;
            if let Resolution::Ready(response) = self.respond(query, client) {
                return Some(response);
            }
        }
        None
    }

    /// Forwards the query under a random id. Returns `None` if no server responded.
    async fn forward(&self, query: &Query, servers: &[SocketAddr]) -> Option<Vec<u8>> {
        let id = self.random.lock().random();
        let response = self.forwarder.forward(query, id, servers).await?;
        self.counters.count(Outcome::Forwarded);
        Some(response)
    }

    /// The first servers in the host's resolv.conf, excluding Heddle's own.
    fn servers_of_host(&self) -> Vec<SocketAddr> {
        let listed = self.servers.lock().read();
        let others = listed.iter().filter(|server| !self.is_gateway(server.ip()));
        others.take(MAX_SERVERS).copied().collect()
    }

    /// The servers that a container chose with `--dns`. Returns `None` if it should resolve
    /// external names like the host, because it chose no servers, or has listed a gateway and asks
    /// the servers before that itself.
    fn servers_chosen_by(&self, client: IpAddr) -> Option<Vec<IpAddr>> {
        let of_docker = self.chosen_servers.lock().read();
        let lookups = self.local_lookups.borrow();
        let of_lease = lookups.0.get(&client).map(|it| &it.servers);
        let of_lease = of_lease.filter(|servers| !servers.is_empty());
        let servers = of_lease.or(of_docker.0.get(&client))?;
        // A podman container asks only us, unless its list has a loopback address.
        let asks_only_us = of_lease.is_some() && !servers.iter().any(IpAddr::is_loopback);
        match servers.iter().position(|server| self.is_gateway(*server)) {
            None => Some(servers.clone()),
            Some(gateway) => (asks_only_us && gateway > 0).then(|| servers[..=gateway].to_vec()),
        }
    }

    /// Where to ask a chosen server. A gateway stands for the host's servers.
    fn sockets_of(&self, server: IpAddr) -> Vec<SocketAddr> {
        if self.is_gateway(server) {
            return self.servers_of_host();
        }
        // The host's loopback addresses come in their IPv4-mapped form.
        vec![SocketAddr::new(server.to_canonical(), DNS_PORT)]
    }

    /// Whether an address is any node's gateway address. A host may list one as its name server,
    /// and forwarding a query there would cause a loop.
    fn is_gateway(&self, address: IpAddr) -> bool {
        self.pod_cidr_of(address)
            .is_some_and(|cidr| gateway(cidr) == address)
    }

    /// The pod CIDR that contains an address, whether or not a node owns it. `None` outside the
    /// cluster CIDRs.
    fn pod_cidr_of(&self, address: IpAddr) -> Option<IpNetwork> {
        let &(_, prefix) = self
            .node_prefixes
            .iter()
            .find(|(cluster_cidr, _)| cluster_cidr.contains(address))?;
        Some(subnet_of(with_prefix(address, prefix)))
    }
}
