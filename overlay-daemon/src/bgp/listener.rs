//! Accepts incoming connections from peers configured as `passive`.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;

use base::IpFamily;
use node_api::config::BgpPeer;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tracing::debug;

use super::socket;
use crate::core::ports::{Binding, UnavailablePorts};

/// A peer, and the channel that hands its connections to its session task.
type PassivePeer = (BgpPeer, mpsc::Sender<TcpStream>);

/// The listener for one address family.
pub(super) struct Listener {
    peers: Vec<PassivePeer>,
    family: IpFamily,
    /// The families whose port is open.
    listening: watch::Sender<Vec<IpFamily>>,
}

impl Listener {
    /// `None` if no peer has this address family.
    pub fn new(
        peers: &[PassivePeer],
        family: IpFamily,
        listening: watch::Sender<Vec<IpFamily>>,
    ) -> Option<Self> {
        let peers: Vec<_> = peers
            .iter()
            .filter(|(peer, _)| socket::family(peer) == family)
            .cloned()
            .collect();
        (!peers.is_empty()).then_some(Self {
            peers,
            family,
            listening,
        })
    }

    /// Passes the connections of configured peers to their sessions, and closes all others.
    pub async fn run(self, ports: &UnavailablePorts) -> Infallible {
        let port = Binding {
            family: Some(self.family),
            ..Binding::new(
                node_api::ports::BGP,
                socket::PORT,
                "the node connects to the peers with \"passive\" itself",
            )
        };
        let listener = ports.bind(port, async || self.bind()).await;
        self.listening
            .send_modify(|families| families.push(self.family));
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
        socket::listen(self.family, self.peers.iter().map(|(peer, _)| peer))
    }

    /// Passes a connection to the session of its peer, or closes it.
    fn pass(&self, stream: TcpStream, from: SocketAddr) {
        let Some((peer, session)) = self
            .peers
            .iter()
            .find(|(peer, _)| socket::is_peer(peer, from))
        else {
            debug!(%from, "rejected a connection: this is not a passive BGP peer");
            return;
        };
        if let Err(error) = socket::apply_ttl_security(&stream, peer) {
            debug!(%error, %from, "rejected a connection: cannot apply \"ttl_security\"");
            return;
        }
        // If the session has not picked up the previous connection yet, drop this one. The peer
        // will reconnect.
        let _ = session.try_send(stream);
    }
}
