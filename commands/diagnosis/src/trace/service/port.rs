//! A Service port as one client sees it, regardless of which rules implement it.

use std::net::{IpAddr, SocketAddr};

use overlay_daemon::inspect::ClientOrigin;

use crate::trace::result::{Backend, Protocol, Service};

#[derive(Clone, Copy, Debug)]
pub struct Client {
    pub address: IpAddr,
    pub origin: ClientOrigin,
}

/// A Service port as seen by one client.
#[derive(Clone, Debug)]
pub struct ClientPort {
    /// `NAMESPACE/NAME:PORT`, as far as it is known.
    pub name: String,
    pub port: u16,
    pub protocol: Protocol,
    /// The endpoints that the client can get.
    pub endpoints: Vec<SocketAddr>,
    /// Why the client gets these endpoints, or none.
    pub remark: Option<String>,
}

/// Who on this node sends a traced packet. Some rules apply to only one kind of sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sender {
    Pod,
    Node,
}

/// The traced Service, and how its rules treat the client.
pub struct ProxiedService {
    pub service: Service,
    /// Whether all of this client's packets are masqueraded, so that responses return to the node.
    pub masquerades_all: bool,
    /// How a backend is chosen.
    pub selection: String,
}

/// The backends with these addresses, none of them traced yet.
pub fn backends(addresses: &[SocketAddr]) -> Vec<Backend> {
    let backend = |address: &SocketAddr| Backend {
        address: *address,
        arrives: None,
        port: None,
    };
    addresses.iter().map(backend).collect()
}
