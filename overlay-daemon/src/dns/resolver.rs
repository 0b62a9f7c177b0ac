//! Produces the response to a query: at once, or after waiting for other nodes or for the host's servers.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use base::sync::Mutex;
use cni::admission;
use hickory_proto::op::ResponseCode;
use ipnetwork::IpNetwork;
use node_api::config::{Config, SOCKET};
use node_api::{gateway, overlay_addresses};
use node_host::resolver_files::{ChosenServers, DNS_PORT, parse_servers};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::counters::{Outcome, QueryCounters};
use super::forward::Forwarder;
use super::host_files::{Followed, Hosts, MAX_SERVERS};
use super::message::Query;
use super::zone::{Lookup, Zone, look_up_in_hosts};
use crate::core::State;
use crate::names::outputs::LocalMembers;
use crate::names::scope::Viewer;

/// How long a query for an unknown name waits for the names of the other nodes, after the start of the daemon.
const MAX_WAIT_FOR_NAMES: Duration = Duration::from_secs(2);
const NAMES_POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub struct Resolver {
    zone: Zone,
    /// The cluster CIDRs with the prefix length of a node CIDR.
    node_prefixes: Vec<(IpNetwork, u8)>,
    local_members: watch::Receiver<LocalMembers>,
    socket: PathBuf,
    servers: Mutex<Followed<Vec<SocketAddr>>>,
    chosen_servers: Mutex<Followed<ChosenServers>>,
    hosts: Mutex<Followed<Hosts>>,
    forwarder: Forwarder,
    random: Mutex<StdRng>,
    counters: QueryCounters,
}

/// What a query has to wait for.
#[derive(Clone, Debug)]
pub enum Pending {
    Names,
    Servers(Vec<SocketAddr>),
}

impl Resolver {
    pub fn new(config: &Config, state: &State, random: StdRng) -> Self {
        let node_cidrs = config.cidrs_of_slot(0).into_iter();
        Self {
            zone: Zone {
                domain: config.names_domain.clone(),
                cluster_cidrs: config.cluster_cidrs.clone(),
                directory: state.shared(),
            },
            node_prefixes: config
                .cluster_cidrs
                .iter()
                .copied()
                .zip(node_cidrs.map(|cidr| cidr.prefix()))
                .collect(),
            local_members: state.watch(),
            socket: config.run_dir.join(SOCKET),
            servers: Mutex::new(Followed::new("/etc/resolv.conf", parse_servers)),
            chosen_servers: Mutex::new(
                Followed::new(
                    config.run_dir.join(ChosenServers::FILE),
                    ChosenServers::parse,
                )
                .without_delay(),
            ),
            hosts: Mutex::new(Followed::new("/etc/hosts", Hosts::parse)),
            forwarder: Forwarder::default(),
            random: Mutex::new(random),
            counters: state.shared(),
        }
    }

    /// The zones for which this server never asks another one.
    pub fn zones(&self) -> Vec<String> {
        self.zone.apexes()
    }

    /// The response, if this node knows it.
    pub fn respond(&self, query: &Query, client: IpAddr) -> Result<Vec<u8>, Pending> {
        if query.is_to_be_repeated() {
            return Ok(query.error(ResponseCode::ServFail));
        }
        let Some(viewer) = self.viewer(query, client) else {
            return Ok(self.failure(query));
        };
        let lookup = match self.zone.look_up(query, &viewer) {
            // As with Docker's own internal networks.
            Lookup::Foreign if viewer.is_internal() => return Ok(self.failure(query)),
            Lookup::Foreign => match self.chosen_by(client) {
                Some(servers) => return Err(Pending::Servers(servers)),
                None => look_up_in_hosts(query, &self.hosts.lock().current()),
            },
            lookup => lookup,
        };
        match lookup {
            Lookup::Found(mut records) => {
                records.shuffle(&mut *self.random.lock());
                self.counters.count(Outcome::Answered);
                Ok(self.zone.respond(query, Some(&records)))
            }
            Lookup::Missing => {
                self.counters.count(Outcome::Missing);
                Ok(self.zone.respond(query, None))
            }
            Lookup::Undecided => Err(Pending::Names),
            Lookup::Foreign => Err(Pending::Servers(self.servers_of_host())),
        }
    }

    /// The response to a query for which [`Self::respond`] had none.
    pub async fn complete(&self, query: &Query, client: IpAddr, pending: Pending) -> Vec<u8> {
        let response = match pending {
            Pending::Names => self.wait_for_names(query, client).await,
            Pending::Servers(servers) => self.ask(query, &servers).await,
        };
        response.unwrap_or_else(|| self.failure(query))
    }

    fn failure(&self, query: &Query) -> Vec<u8> {
        self.counters.count(Outcome::Failed);
        query.error(ResponseCode::ServFail)
    }

    /// A marked query from the host is that of some container in the default network. `None` if the client's networks are unknown.
    fn viewer(&self, query: &Query, client: IpAddr) -> Option<Viewer> {
        let is_host = self
            .node_cidr(client)
            .is_none_or(|cidr| overlay_addresses(cidr).any(|own| own == client));
        if is_host && !query.is_marked() {
            return Some(Viewer::Host);
        }
        // The directory lacks the local members while this node does not know its CIDRs.
        let local_members = self.local_members.borrow();
        if let Some(local) = local_members.0.as_ref().and_then(|all| all.get(&client)) {
            return Some(Viewer::Container(local.member.networks.clone()));
        }
        let are_leases_readable = local_members.0.is_some();
        drop(local_members);
        let networks = self.zone.directory.read().networks(client);
        if networks.are_default() && !are_leases_readable && self.may_have_rules(client) {
            return None;
        }
        Some(Viewer::Container(networks))
    }

    fn may_have_rules(&self, client: IpAddr) -> bool {
        admission::ruled_addresses(&self.socket).map_or(true, |ruled| ruled.contains_key(&client))
    }

    async fn wait_for_names(&self, query: &Query, client: IpAddr) -> Option<Vec<u8>> {
        let deadline = Instant::now() + MAX_WAIT_FOR_NAMES;
        while Instant::now() < deadline {
            sleep(NAMES_POLL_INTERVAL).await;
            if let Ok(response) = self.respond(query, client) {
                return Some(response);
            }
        }
        None
    }

    async fn ask(&self, query: &Query, servers: &[SocketAddr]) -> Option<Vec<u8>> {
        let id = self.random.lock().random();
        let response = self.forwarder.forward(query, id, servers).await?;
        self.counters.count(Outcome::Forwarded);
        Some(response)
    }

    fn servers_of_host(&self) -> Vec<SocketAddr> {
        let listed = self.servers.lock().current();
        let others = listed.iter().filter(|server| !self.is_gateway(server.ip()));
        others.take(MAX_SERVERS).copied().collect()
    }

    /// `None` if the client resolves other names as the host does, which a gateway address among its servers means too.
    fn chosen_by(&self, client: IpAddr) -> Option<Vec<SocketAddr>> {
        let all = self.chosen_servers.lock().current();
        let servers = all.0.get(&client)?.iter().take(MAX_SERVERS);
        let has_gateway = servers.clone().any(|server| self.is_gateway(*server));
        (!has_gateway).then(|| {
            servers
                .map(|server| SocketAddr::new(*server, DNS_PORT))
                .collect()
        })
    }

    /// Hosts may list the server of any node, which would forward the query back.
    fn is_gateway(&self, address: IpAddr) -> bool {
        self.node_cidr(address)
            .is_some_and(|cidr| gateway(cidr) == address)
    }

    fn node_cidr(&self, address: IpAddr) -> Option<IpNetwork> {
        let (_, prefix) = self
            .node_prefixes
            .iter()
            .find(|(range, _)| range.contains(address))?;
        IpNetwork::new(IpNetwork::new(address, *prefix).ok()?.network(), *prefix).ok()
    }
}
