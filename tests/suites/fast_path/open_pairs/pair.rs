//! Sparse traffic between two containers, and the path that it takes.
use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, ensure};
use lab::inspect::conntrack;
use lab::overlay::{Member, Placed};
use lab::probe::{TcpEcho, UdpEcho, exchange};
use lab::{Node, Result, Space, wait};

use crate::fast_path::traffic::{Flow, RoundTrips};

const PAYLOAD: &[u8] = b"sparse";

/// A client, and echo servers for TCP and UDP at one address of another container.
pub struct Pair {
    client: Space,
    tcp: TcpEcho,
    udp: UdpEcho,
}

impl Pair {
    /// By IPv4.
    pub fn between(client: &Placed, server: &Placed) -> Result<Self> {
        Self::new(client.pod.space(), server.pod.space(), server.addresses[0])
    }

    pub fn new(client: &Space, server: &Space, address: IpAddr) -> Result<Self> {
        Self::on_port(client, server, (address, 0).into())
    }

    pub fn on_port(client: &Space, server: &Space, address: SocketAddr) -> Result<Self> {
        Ok(Self {
            client: client.clone(),
            tcp: TcpEcho::start(server, address)?,
            udp: UdpEcho::start(server, address)?,
        })
    }

    pub fn tcp_address(&self) -> SocketAddr {
        self.tcp.address()
    }

    /// Waits until new connections leave no conntrack entries on the host.
    pub fn wait_until_open(&self, member: &Member) -> Result {
        let description = format!("open pair with {}", self.tcp.address().ip());
        wait::until(wait::TIMEOUT, &description, || {
            let entries = self.entries_of_new_connections(&member.node)?;
            let state = &member.status()?["fast_path"];
            ensure!(
                entries.is_empty() && state["open_pairs"] == true,
                "{}: {entries:#?}, {state}",
                member.node.name()
            );
            Ok(())
        })
    }

    /// Waits until the host's status counts further packets of open pairs.
    pub fn wait_until_counted(&self, member: &Member) -> Result {
        let before = open_packets(member)?;
        wait::until(wait::TIMEOUT, "counted packets", || {
            self.connect()?;
            ensure!(open_packets(member)? > before, "still {before}");
            Ok(())
        })
    }

    pub fn wait_until_tracked(&self, node: &Node) -> Result {
        wait::until(wait::TIMEOUT, "tracked connections", || {
            self.ensure_tracked(node)
        })
    }

    /// Fails unless conntrack sees both directions of new connections.
    pub fn ensure_tracked(&self, node: &Node) -> Result {
        let entries = self.entries_of_new_connections(node)?;
        let answered = entries.iter().filter(|entry| !entry.contains("UNREPLIED"));
        ensure!(answered.count() == 2, "{}: {entries:#?}", node.name());
        Ok(())
    }

    /// Includes an entry in the reverse direction, which a reply creates on the slow path.
    fn entries_of_new_connections(&self, node: &Node) -> Result<Vec<String>> {
        let ports = self.connect()?;
        let table = conntrack(node.space())?;
        let entries = table
            .lines()
            .filter(|line| ports.iter().any(|ports| line.contains(ports)));
        Ok(entries.map(str::to_owned).collect())
    }

    /// Makes one exchange with each protocol. Returns their ports as conntrack prints them.
    fn connect(&self) -> Result<[String; 2]> {
        let stream = exchange(&self.client, self.tcp.address(), PAYLOAD)?;
        let flow = Flow::from_space(&self.client, self.udp.address())?;
        flow.round_trip(PAYLOAD)?;
        let ends = [
            (stream.local, self.tcp.address()),
            (flow.0.local_addr()?, self.udp.address()),
        ];
        Ok(ends.map(|(from, to)| format!("sport={} dport={} ", from.port(), to.port())))
    }
}

pub fn open_packets(member: &Member) -> Result<u64> {
    let state = &member.status()?["fast_path"];
    state["open_packets"]
        .as_u64()
        .with_context(|| state.to_string())
}
