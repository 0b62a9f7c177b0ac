//! Asks another node for its flows.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ::flows::{Answer, NodeReport, Question};
use gossip::{PrivateKey, PublicKey};
use jiff::{SignedDuration, Timestamp};
use node_api::{Node, same_family};
use tokio::io::BufStream;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;
use tracing::debug;

use super::failure::NodeFailure;
use super::messages::{self, Greeting, PeerRequest, Quota};
use super::tls;
use crate::core::State;
use crate::membership::{Membership, OwnNode};

/// The timeout for connecting to one of a node's addresses. It allows for one retransmission.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const GREETING_TIMEOUT: Duration = Duration::from_secs(8);
/// The combined size limit for all nodes' responses: about 150,000 flows.
const MAX_BYTES: usize = 128 << 20;

type Stream = BufStream<TlsStream<TcpStream>>;

/// The part of the configuration that a listing needs.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ClientSettings {
    pub port: u16,
    /// Whether the nodes, and their keys, come from a file.
    pub is_static: bool,
}

/// Makes the requests of one listing, with a snapshot of the membership and one quota for all
/// responses.
#[derive(Debug)]
pub(super) struct FlowClient {
    key: Option<PrivateKey>,
    pub membership: Membership,
    port: u16,
    is_static: bool,
    quota: Quota,
}

impl FlowClient {
    pub fn new(state: &State) -> Self {
        let ClientSettings { port, is_static } = *state.watch().borrow();
        Self {
            key: state.shared::<OwnNode>().key.borrow().clone(),
            membership: state.watch::<Membership>().borrow().clone(),
            port,
            is_static,
            quota: Quota::new(MAX_BYTES),
        }
    }

    /// Describes a failure and its remedy for the operator. With a nodes file, keys are copied by
    /// hand, so the remedy includes this node's public key.
    pub fn explain(&self, failure: &NodeFailure) -> String {
        let static_key = self.key.as_ref().filter(|_| self.is_static);
        failure.explain(self.port, static_key.map(PrivateKey::public))
    }

    /// Asks a node for its flows. Times in both the request and the result use this node's clock.
    pub async fn ask(&self, node: &Node, request: PeerRequest) -> Result<NodeReport, NodeFailure> {
        let (mut stream, offset) = self.send(node, request).await?;
        let mut report = messages::receive_report(&mut stream, &self.quota)
            .await
            .map_err(NodeFailure::Exchange)?;
        report.shift(-offset);
        // Use the name whose key we verified, not the name that the report claims.
        report.coverage.node = node.name.as_str().into();
        Ok(report)
    }

    /// Asks a node what its policies would do with a connection.
    pub async fn consult(&self, node: &Node, question: Question) -> Result<Answer, NodeFailure> {
        let request = PeerRequest {
            question: Some(question),
            ..PeerRequest::without_flows()
        };
        let (mut stream, _) = self.send(node, request).await?;
        messages::receive(&mut stream)
            .await
            .map_err(NodeFailure::Exchange)
    }

    /// Connects to a node and sends the request. Returns the stream for the response, and the
    /// offset of the node's clock.
    async fn send(
        &self,
        node: &Node,
        request: PeerRequest,
    ) -> Result<(Stream, SignedDuration), NodeFailure> {
        let own = self.key.as_ref().ok_or(NodeFailure::NoOwnKey)?;
        let peer = self
            .membership
            .keys
            .get(&node.name)
            .ok_or(NodeFailure::NoKey)?;
        let stream = self.connect(node).await.map_err(NodeFailure::Connect)?;
        Self::begin(stream, own, *peer, request)
            .await
            .map_err(NodeFailure::Exchange)
    }

    /// Tries the node's addresses in turn, and returns the first error if all fail. A refused
    /// connection ends the search. The overlay comes first, because firewalls between the nodes
    /// already allow it. The underlay is the fallback for when the overlay is broken.
    async fn connect(&self, node: &Node) -> io::Result<TcpStream> {
        // The first address of a pod CIDR belongs to the node's VXLAN device.
        let overlay = node.pod_cidrs.iter().find_map(|cidr| {
            let own = same_family(&self.membership.own_cidrs, *cidr)?;
            Some((Some(own.network()), cidr.network()))
        });
        let underlay = node.endpoints.iter().map(|endpoint| (None, *endpoint));
        let mut failure: Option<io::Error> = None;
        for (source, destination) in overlay.into_iter().chain(underlay) {
            let destination = SocketAddr::new(destination, self.port);
            let attempt = timeout(CONNECT_TIMEOUT, connect(source, destination));
            match attempt.await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(stream) => return Ok(stream),
                Err(error) if error.kind() == ErrorKind::ConnectionRefused => return Err(error),
                Err(error) => {
                    debug!(%error, %destination, "cannot connect to a node for its flows");
                    failure.get_or_insert(error);
                }
            }
        }
        Err(failure.unwrap_or_else(|| io::Error::other("the node has no address")))
    }

    /// Performs the TLS handshake, reads the other node's time from its greeting, and sends the
    /// request converted to that clock. Returns the stream and the clock offset.
    async fn begin(
        stream: TcpStream,
        own: &PrivateKey,
        peer: PublicKey,
        request: PeerRequest,
    ) -> io::Result<(Stream, SignedDuration)> {
        let connector = tls::connector(own, peer).map_err(io::Error::other)?;
        let before = Timestamp::now();
        let greeting = async {
            let name = stream.peer_addr()?.ip().into();
            let mut stream = BufStream::new(connector.connect(name, stream).await?);
            let greeting: Greeting = messages::receive(&mut stream).await?;
            io::Result::Ok((stream, greeting))
        };
        let (mut stream, greeting) = timeout(GREETING_TIMEOUT, greeting).await??;
        let offset = clock_offset(before, greeting.time, Timestamp::now());
        messages::send(&mut stream, &request.shifted(offset)).await?;
        Ok((stream, offset))
    }
}

async fn connect(source: Option<IpAddr>, destination: SocketAddr) -> io::Result<TcpStream> {
    let socket = match destination {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    if let Some(source) = source {
        socket.bind((source, 0).into())?;
    }
    socket.set_nodelay(true)?;
    socket.connect(destination).await
}

/// How many whole seconds the other clock is certainly ahead (negative if behind). `other` was read
/// sometime between `before` and `after`, so a slow response is not mistaken for an offset.
fn clock_offset(before: Timestamp, other: Timestamp, after: Timestamp) -> SignedDuration {
    let nearest = other.min(after).max(before);
    SignedDuration::from_secs(other.duration_since(nearest).as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_offset_within_the_round_trip_is_ignored() {
        let time = |milliseconds| Timestamp::from_millisecond(milliseconds).unwrap();
        let offsets = [1_000, 9_500, 12_000, 15_900, 75_000]
            .map(|other| clock_offset(time(10_000), time(other), time(15_000)).as_secs());
        assert_eq!(offsets, [-9, 0, 0, 0, 60]);
    }
}
