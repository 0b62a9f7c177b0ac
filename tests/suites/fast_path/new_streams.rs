//! Opens many short TCP connections from one client to one server port (a *pair*), and checks
//! whether they take the fast path. A connection is *young* during its first quarter of a second.

use std::net::{SocketAddr, TcpListener, TcpStream};

use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::{Member, Placed};
use lab::{Node, Result, Space, wait};
use socket2::{Domain, Socket, Type};

use crate::fast_path::traffic::{
    ROUND_TRIPS, RoundTrips, Streams, TIMEOUT, counters, has_obstacle,
};

const PORT: u16 = 7000;
const SERVICE: &str = "10.96.0.1:80";

/// A client that opens a connection for each request.
pub struct NewStreams<'a> {
    pub client: &'a Space,
    to: SocketAddr,
    listener: TcpListener,
}

impl<'a> NewStreams<'a> {
    pub fn new(client: &'a Placed, server: &Placed, family: usize) -> Result<Self> {
        let to = SocketAddr::new(server.addresses[family], PORT);
        Ok(Self {
            client: client.pod.space(),
            to,
            listener: server.pod.run(|| TcpListener::bind(to))?,
        })
    }

    /// Makes the client connect through a Service address, which a DNAT rule on `node` translates
    /// to the server's address.
    pub fn through_service(mut self, node: &Node) -> Result<Self> {
        let chain = format!(
            "type nat hook prerouting priority dstnat; tcp dport 80 dnat to {};",
            self.to
        );
        sh(
            node.space(),
            &format!("nft 'table ip s {{ chain in {{ {chain} }}; }}'"),
        )?;
        self.to = SERVICE.parse()?;
        Ok(self)
    }

    /// Opens one connection. Must be called in the client's namespace.
    pub fn open(&self) -> Result<Streams> {
        self.accept(TcpStream::connect_timeout(&self.to, TIMEOUT)?)
    }

    /// Like [`Self::open`], but from this source address.
    pub fn open_from(&self, source: SocketAddr) -> Result<Streams> {
        let socket = Socket::new(Domain::for_address(source), Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        socket.bind(&source.into())?;
        socket.connect_timeout(&self.to.into(), TIMEOUT)?;
        self.accept(socket.into())
    }

    fn accept(&self, client: TcpStream) -> Result<Streams> {
        let ends = [client, self.listener.accept()?.0];
        for end in &ends {
            end.set_read_timeout(Some(TIMEOUT))?;
        }
        Ok(Streams(ends))
    }

    /// Opens [`ROUND_TRIPS`] connections from a single thread. Even on a loaded machine, this is
    /// fast enough for the fast path to treat the pair as busy.
    pub fn burst(&self, bytes: &[u8]) -> Result {
        let connection = |_| self.open()?.round_trip(bytes);
        self.client
            .run(|| (0..ROUND_TRIPS).try_for_each(connection))
    }

    /// Opens connections until the bridge carries fewer than `limit` frames per connection,
    /// counting both directions. A connection on the slow path needs at least seven.
    pub fn wait_until_young(&self, member: &Member, limit: u64, bytes: &[u8]) -> Result {
        wait::until(wait::TIMEOUT, "young connections", || {
            let frames = self.frames(&member.node, bytes)?;
            let state = &member.status()?["fast_path"];
            ensure!(frames < limit * ROUND_TRIPS, "{frames} frames, {state}");
            Ok(())
        })
    }

    fn frames(&self, node: &Node, bytes: &[u8]) -> Result<u64> {
        let before = bridged_frames(node)?;
        self.burst(bytes)?;
        Ok(bridged_frames(node)? - before)
    }

    /// Opens connections until they take the slow path, and the status gives this reason.
    pub fn wait_until_slow(&self, member: &Member, reason: &str) -> Result {
        wait::until(wait::TIMEOUT, reason, || {
            let frames = self.frames(&member.node, &[7])?;
            let status = member.status()?;
            let is_slow = frames >= 7 * ROUND_TRIPS && has_obstacle(&status, reason);
            ensure!(is_slow, "{frames} frames, {}", status["fast_path"]);
            Ok(())
        })
    }

    /// Opens a young connection on the fast path: only its SYN has passed through the bridge.
    pub fn open_young(&self, member: &Member) -> Result<Streams> {
        wait::until(wait::TIMEOUT, "a young connection", || {
            self.burst(&[7])?;
            let before = bridged_frames(&member.node)?;
            let streams = self.client.run(|| {
                let streams = self.open()?;
                streams.round_trip(&[7]).map(|()| streams)
            })?;
            let frames = bridged_frames(&member.node)? - before;
            ensure!(frames == 1, "{frames} frames");
            Ok(streams)
        })
    }
}

/// Counts the frames that the bridge has received and sent.
fn bridged_frames(node: &Node) -> Result<u64> {
    Ok(counters(node, "cbr0")?.iter().sum())
}
