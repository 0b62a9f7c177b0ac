//! What a port of a Service means for one client, whichever rules implement it.

use std::net::{IpAddr, SocketAddr};

use overlay_daemon::inspect::ClientOrigin;

use crate::trace::result::{Backend, Protocol, Service};

#[derive(Clone, Copy, Debug)]
pub struct Client {
    pub address: IpAddr,
    pub origin: ClientOrigin,
}

/// A port of a Service, as it is for one client.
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

/// Who on this node sends a traced packet. Rules can apply to one kind of sender only.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sender {
    Pod,
    Node,
}

/// The Service of a trace, with the way in which its rules treat the client.
pub struct ProxiedService {
    pub service: Service,
    /// Whether all packets of this client are masqueraded, so that responses return to the node.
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
