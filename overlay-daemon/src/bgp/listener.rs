//! Accepts the connections of peers for which the node is passive.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tracing::debug;

use super::socket;
use crate::config::BgpPeer;
use crate::core::ports::{Alternatives, Port, UnavailablePorts};
use crate::system::port_holder::Protocol;

/// The peers by address, with the tasks of their sessions.
type Peers = BTreeMap<IpAddr, (BgpPeer, mpsc::Sender<TcpStream>)>;

/// The socket of one address family.
pub(super) struct Listener {
    peers: Peers,
    is_ipv6: bool,
    is_listening: watch::Sender<[bool; 2]>,
}

impl Listener {
    /// `None` if no peer has this address family.
    pub fn new(
        peers: &Peers,
        is_ipv6: bool,
        is_listening: watch::Sender<[bool; 2]>,
    ) -> Option<Self> {
        let peers = peers
            .iter()
            .filter(|(address, _)| address.is_ipv6() == is_ipv6);
        let peers: Peers = peers
            .map(|(address, peer)| (*address, peer.clone()))
            .collect();
        (!peers.is_empty()).then_some(Self {
            peers,
            is_ipv6,
            is_listening,
        })
    }

    /// Passes the connections of configured peers to their sessions, and closes all others.
    pub async fn run(self, ports: &UnavailablePorts) -> Infallible {
        let port = Port {
            key: match self.is_ipv6 {
                false => "bgp (IPv4)",
                true => "bgp (IPv6)",
            },
            protocol: Protocol::Tcp,
            number: socket::PORT,
            effect: "the node connects to the peers with \"passive\" itself",
            alternatives: Alternatives::None,
        };
        let listener = ports.bind(port, async || self.bind()).await;
        self.is_listening
            .send_modify(|is_listening| is_listening[usize::from(self.is_ipv6)] = true);
        loop {
            match listener.accept().await {
                Ok((stream, from)) => self.pass(stream, from),
                // Out of file descriptors, or the peer has closed the connection.
                Err(error) => {
                    debug!(%error, "cannot accept a connection of a BGP peer");
                    tokio::time::sleep(socket::RETRY_INTERVAL).await;
                }
            }
        }
    }

    fn bind(&self) -> io::Result<TcpListener> {
        socket::listen(self.is_ipv6, self.peers.values().map(|(peer, _)| peer))
    }

    fn pass(&self, stream: TcpStream, from: SocketAddr) {
        let Some((peer, session)) = self.peers.get(&from.ip()) else {
            debug!(%from, "rejected a connection: this is not a passive BGP peer");
            return;
        };
        if socket::restrict(&stream, peer).is_ok() {
            // If the session has not accepted the previous connection yet, the peer connects again.
            let _ = session.try_send(stream);
        }
    }
}
