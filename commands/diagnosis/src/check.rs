//! `heddle check`: creates two temporary pods from the node's conflist, then uses full-size packets
//! to test connectivity between them and to this node, its peers and other destinations.

mod dns;
mod echo;
mod pods;

use std::fmt::Display;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use foreign_rules::FilterHook;
use itertools::Itertools;
use local_node::{firewall, packet_filter};
use node_api::config::Config;
use node_api::socket::services::ServiceNames;
use node_api::status::Status;
use serde::Serialize;

use self::echo::EchoServer;
use self::pods::TestPod;
use crate::trace;

/// Runtimes copy the name servers in this file into pods.
const RESOLV_CONF: &str = "/etc/resolv.conf";
const TCP_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The packet size to use if the daemon doesn't know the overlay's MTU. This is IPv6's minimum MTU
/// (RFC 8200, section 5).
const DEFAULT_MTU: u32 = 1280;

/// The result of one test.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Connection {
    /// The source: `pod` or `node`, or `peer` if this node's firewall refuses connections from pods
    /// on other nodes.
    pub from: &'static str,
    /// The destination: `pod`, `node`, a peer, `DNS`, or an address and port.
    pub to: String,
    /// The address of the destination.
    pub address: IpAddr,
    /// The round trip time in microseconds; null if there was no response.
    pub rtt_us: Option<u64>,
    /// Why there was no response: the cause that `heddle trace` finds, or else the error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// How to fix the problem.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Pods(#[from] pods::Error),
    #[error(transparent)]
    Netns(#[from] netlink::Error),
    #[error(transparent)]
    Echo(#[from] echo::Error),
}

/// Runs all tests, and removes the pods. `targets` are additional TCP destinations.
pub fn check(
    config: &Config,
    status: &Status,
    targets: &[SocketAddr],
) -> Result<Vec<Connection>, Error> {
    let pods = pods::create(config)?;
    let tester = Tester { config, status };
    let [client, server] = pods.both();
    let connections = tester.run(client, server, targets);
    pods.remove()?;
    connections
}

/// Runs the tests. A failed connection is a test result, not an [`Error`].
struct Tester<'a> {
    config: &'a Config,
    status: &'a Status,
}

impl Tester<'_> {
    /// Runs all tests in output order. `client` opens the connections, and `server` is the other
    /// pod.
    fn run(
        &self,
        client: &TestPod,
        server: &TestPod,
        targets: &[SocketAddr],
    ) -> Result<Vec<Connection>, Error> {
        let mut connections = self.test_pod(client, server)?;
        connections.extend(self.test_node(client)?);
        connections.extend(self.test_peers(client)?);
        connections.extend(self.refused_connections()?);
        connections.extend(self.test_name_servers(client)?);
        for target in targets {
            connections.push(self.test_target(client, *target)?);
        }
        Ok(connections)
    }

    /// Tests each of `server`'s addresses, both from `client` and from this node.
    fn test_pod(&self, client: &TestPod, server: &TestPod) -> Result<Vec<Connection>, Error> {
        let mut connections = Vec::new();
        for address in &server.addresses {
            // The outer error comes from entering the pod's namespace.
            let echo_server = server.run(|| EchoServer::start(*address))??;
            let from_pod = client.run(|| echo::request(echo_server.address, self.mtu()))?;
            connections.push(self.connection(Some(client), "pod", *address, from_pod));
            let from_node = echo::request(echo_server.address, self.mtu());
            connections.push(self.connection(None, "pod", *address, from_node));
        }
        Ok(connections)
    }

    /// Tests connectivity between the pod and each of its gateway addresses. A host firewall may
    /// legitimately block the test port, so the node initiates the exchange. For the ports that
    /// pods really need, we evaluate the firewall rules instead.
    fn test_node(&self, client: &TestPod) -> Result<Vec<Connection>, Error> {
        let blockades = firewall::blockades(self.config, Some(self.status))?;
        let mut connections = Vec::new();
        for (gateway, address) in client.gateways.iter().cartesian_product(&client.addresses) {
            if gateway.is_ipv4() != address.is_ipv4() {
                continue;
            }
            let echo_server = client.run(|| EchoServer::start(*address))??;
            let result = echo::request_from(*gateway, echo_server.address, self.mtu());
            let mut connection = self.connection(Some(client), "node", *gateway, result);
            if let Some(blockade) = blockades
                .iter()
                .find(|it| it.is_certain && it.closes_daemon_to(*address))
            {
                connection.rtt_us = None;
                connection.reason = Some(format!("{}: {blockade}", blockade.chain()));
                connection.remedy = Some(blockade.commands(self.config).join("; "));
            }
            connections.push(connection);
        }
        Ok(connections)
    }

    /// Tests each peer from the pod. A peer's daemon responds to probes at the network address of
    /// each pod CIDR.
    fn test_peers(&self, client: &TestPod) -> Result<Vec<Connection>, Error> {
        let mut connections = Vec::new();
        for (name, peer) in &self.status.peers {
            let size = match peer.mtu {
                Some(path_mtu) => path_mtu.min(self.mtu()),
                None => self.mtu(),
            };
            let addresses = peer.pod_cidrs.iter().map(ipnetwork::IpNetwork::network);
            for address in addresses.filter(|address| client.has_family_of(*address)) {
                let to = SocketAddr::new(address, self.config.probe_port);
                let result = client.run(|| echo::request(to, size))?;
                connections.push(self.connection(Some(client), name, address, result));
            }
        }
        Ok(connections)
    }

    /// Queries each of this node's name servers from the pod.
    fn test_name_servers(&self, client: &TestPod) -> Result<Vec<Connection>, Error> {
        // If root cannot read this file, runtimes cannot copy it either, and pods have no name
        // servers to test.
        let resolv_conf = cni::files::read_text(RESOLV_CONF.as_ref()).unwrap_or_default();
        let servers = dns::servers(&resolv_conf).into_iter();
        let mut connections = Vec::new();
        for server in servers.filter(|server| client.has_family_of(*server)) {
            let result = client.run(|| dns::query(server))?;
            connections.push(self.connection(Some(client), "DNS", server, result));
        }
        Ok(connections)
    }

    /// Opens a TCP connection from the pod to a user-supplied destination.
    fn test_target(&self, client: &TestPod, target: SocketAddr) -> Result<Connection, Error> {
        let start = Instant::now();
        let stream = client.run(|| TcpStream::connect_timeout(&target, TCP_CONNECT_TIMEOUT))?;
        let result = stream
            .map(|_| start.elapsed())
            .map_err(|error| format!("cannot connect by TCP: {error}"));
        Ok(self.connection(Some(client), &target.to_string(), target.ip(), result))
    }

    /// Lists the connections from remote pods that this node's firewall refuses, one per
    /// destination. We cannot make other nodes connect to us, so we evaluate the rules instead.
    fn refused_connections(&self) -> netlink::Result<Vec<Connection>> {
        let mut route = netlink::Handle::new()?;
        let mut nft = netlink::nft::Handle::new()?;
        let mut refused = Vec::new();
        for packet in packet_filter::packets_from_peers(&mut route, self.config, Some(self.status))
        {
            let chains = packet_filter::refusing_chains(&mut nft, FilterHook::Forward, &packet)?;
            if let Some(chain) = chains.iter().find(|chain| !chain.refusal.has_exceptions) {
                refused.push(Connection {
                    from: "peer",
                    to: "pod".to_owned(),
                    address: packet.destination,
                    rtt_us: None,
                    reason: Some(format!("{chain}: {}", chain.forward_cause())),
                    remedy: Some(packet_filter::FORWARD_REMEDY.to_owned()),
                });
            }
        }
        refused.dedup_by_key(|connection| connection.address);
        Ok(refused)
    }

    /// Describes a connection from a pod, or from the node if `from` is `None`. `result` is its
    /// round trip time. If there was no response, the packet is traced to find the cause.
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
            Ok(rtt) => connection.rtt_us = Some(u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX)),
            Err(error) => match self.find_cause(from, address) {
                Some(problem) => {
                    connection.reason = Some(problem.reason);
                    connection.remedy = Some(problem.remedy);
                }
                None => connection.reason = Some(error.to_string()),
            },
        }
        connection
    }

    /// Traces a packet from a pod, or from the node if `from` is `None`, and returns why it is
    /// lost.
    fn find_cause(&self, from: Option<&TestPod>, to: IpAddr) -> Option<trace::HopProblem> {
        let source = from.map_or_else(|| "node".to_owned(), TestPod::path);
        let trace = trace::trace(
            self.config,
            Some(self.status),
            &ServiceNames::default(),
            [source.as_str(), &to.to_string()],
            trace::Packet::default(),
        );
        // If the trace fails, the caller still reports the original connection error.
        trace.ok()?.hops.into_iter().find_map(|hop| hop.problem)
    }

    /// The size of the largest packet that pods send, in bytes.
    fn mtu(&self) -> u32 {
        self.status.mtu.unwrap_or(DEFAULT_MTU)
    }
}
