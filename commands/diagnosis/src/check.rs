//! `heddle check`: creates two temporary pods with the node's conflist and tests connections between them, this node, its peers
//! and other destinations, with packets of the full size.

mod dns;
mod echo;
mod pods;

use std::fmt::Display;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use itertools::Itertools;
use node_api::config::Config;
use node_api::socket::services::ServiceNames;
use node_api::status::Status;
use serde::Serialize;

use self::echo::EchoServer;
use self::pods::TestPod;
use crate::{packet_filter, trace};

/// Runtimes copy the name servers in this file into pods.
const RESOLV_CONF: &str = "/etc/resolv.conf";
const TCP_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The minimum of IPv6 (RFC 8200, section 5), if the daemon does not know the MTU of the overlay.
const DEFAULT_MTU: u32 = 1280;

/// The result of one test.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Connection {
    /// The source: `pod` or `node`; `peer` if a packet filter of this node refuses connections from pods of other nodes.
    pub from: &'static str,
    /// The destination: `pod`, `node`, a peer, `DNS`, or an address and port.
    pub to: String,
    /// The address of the destination.
    pub address: IpAddr,
    /// The round trip time in microseconds; null if there was no response.
    pub rtt_us: Option<u64>,
    /// Why there was no response, as far as `heddle trace` finds the cause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// What to do about it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
}

/// Why the tests could not run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The temporary pods cannot be created or removed.
    #[error(transparent)]
    Pods(#[from] pods::Error),
    /// A pod's network namespace cannot be entered.
    #[error(transparent)]
    Netns(#[from] netlink::Error),
    /// A server for the tests cannot be started.
    #[error(transparent)]
    Echo(#[from] echo::Error),
}

/// Runs all tests, and removes the pods. `targets` are additional TCP destinations.
///
/// # Errors
/// If the tests could not run.
pub fn check(
    config: &Config,
    status: &Status,
    targets: &[SocketAddr],
) -> Result<Vec<Connection>, Error> {
    let pods = pods::create(config)?;
    let tester = Tester { config, status };
    let connections = tester.run(pods.each(), targets);
    pods.remove()?;
    connections
}

struct Tester<'a> {
    config: &'a Config,
    status: &'a Status,
}

impl Tester<'_> {
    fn run(
        &self,
        [one, other]: [&TestPod; 2],
        targets: &[SocketAddr],
    ) -> Result<Vec<Connection>, Error> {
        let has_family = |ip: &IpAddr| {
            let mut own = one.addresses.iter();
            own.any(|own| own.is_ipv4() == ip.is_ipv4())
        };
        let mut connections = Vec::new();
        for address in &other.addresses {
            let server = other.run(|| EchoServer::start(*address))??;
            let result = one.run(|| echo::request(server.address, self.mtu()))?;
            connections.push(self.connection(Some(one), "pod", *address, result));
            let result = echo::request(server.address, self.mtu());
            connections.push(self.connection(None, "pod", *address, result));
        }
        for gateway in &one.gateways {
            let server = EchoServer::start(*gateway)?;
            let result = one.run(|| echo::request(server.address, self.mtu()))?;
            connections.push(self.connection(Some(one), "node", *gateway, result));
        }
        for (name, peer) in &self.status.peers {
            let addresses = peer.pod_cidrs.iter().map(ipnetwork::IpNetwork::network);
            for address in addresses.filter(has_family) {
                // The peer's daemon responds to probes on this address.
                let to = SocketAddr::new(address, self.config.probe_port);
                let size = peer.mtu.unwrap_or(u32::MAX).min(self.mtu());
                let result = one.run(|| echo::request(to, size))?;
                connections.push(self.connection(Some(one), name, address, result));
            }
        }
        connections.extend(self.refused_connections()?);
        // Without this file, pods have no name servers.
        let resolv_conf = cni::files::read_text(RESOLV_CONF.as_ref()).unwrap_or_default();
        for server in dns::servers(&resolv_conf).into_iter().filter(has_family) {
            let result = one.run(|| dns::query(server))?;
            connections.push(self.connection(Some(one), "DNS", server, result));
        }
        for target in targets {
            let start = Instant::now();
            let result = one.run(|| TcpStream::connect_timeout(target, TCP_CONNECT_TIMEOUT))?;
            let result = result
                .map(|_| start.elapsed())
                .map_err(|error| format!("cannot connect by TCP: {error}"));
            connections.push(self.connection(Some(one), &target.to_string(), target.ip(), result));
        }
        Ok(connections)
    }

    /// This node cannot make other nodes connect to it, so the packet filters are evaluated for such connections.
    fn refused_connections(&self) -> netlink::Result<Vec<Connection>> {
        let (mut route, mut nft) = (netlink::Handle::new()?, netlink::nft::Handle::new()?);
        let packets = packet_filter::packets_from_peers(&mut route, self.config, Some(self.status));
        let obstacles: Vec<_> = packets
            .iter()
            .map(|packet| packet_filter::obstacles(&mut nft, packet))
            .collect::<netlink::Result<_>>()?;
        let refused = packets
            .iter()
            .zip(obstacles)
            .filter_map(|(packet, obstacles)| {
                let obstacle = obstacles.into_iter().find(|obstacle| obstacle.is_certain)?;
                Some(Connection {
                    from: "peer",
                    to: "pod".to_owned(),
                    address: packet.destination,
                    rtt_us: None,
                    reason: Some(format!("{}: {}", obstacle.chain, obstacle.cause)),
                    remedy: Some(obstacle.remedy),
                })
            });
        Ok(refused
            .dedup_by(|one, other| one.address == other.address)
            .collect())
    }

    /// Describes a connection from a pod, or from the node. If there was no response, the packet is traced to find the cause.
    fn connection(
        &self,
        from: Option<&TestPod>,
        to: &str,
        address: IpAddr,
        result: Result<Duration, impl Display>,
    ) -> Connection {
        let mut connection = Connection {
            from: if from.is_some() { "pod" } else { "node" },
            to: to.to_owned(),
            address,
            rtt_us: None,
            reason: None,
            remedy: None,
        };
        match result {
            Ok(rtt) => connection.rtt_us = u64::try_from(rtt.as_micros()).ok(),
            Err(error) => {
                let origin = from.map_or_else(|| "node".to_owned(), TestPod::path);
                let ends = [origin.as_str(), &address.to_string()];
                let trace = trace::trace(
                    self.config,
                    Some(self.status),
                    &ServiceNames::default(),
                    ends,
                    trace::Packet::default(),
                );
                let hops = trace.map(|trace| trace.hops).unwrap_or_default();
                let problem = hops.into_iter().find_map(|hop| hop.problem);
                let (reason, remedy) = match problem {
                    Some(problem) => (problem.reason, Some(problem.remedy)),
                    None => (error.to_string(), None),
                };
                connection.reason = Some(reason);
                connection.remedy = remedy;
            }
        }
        connection
    }

    /// The size of the largest packet that pods send, in bytes.
    fn mtu(&self) -> u32 {
        self.status.mtu.unwrap_or(DEFAULT_MTU)
    }
}
