//! What a port of a Service means for one client, whichever rules implement it.

use std::net::{IpAddr, SocketAddr};

use overlay_daemon::inspect::Origin;

use crate::trace::result::{Backend, Protocol, Service};

/// The source of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Client {
    /// Its address.
    pub address: IpAddr,
    /// Where it is.
    pub origin: Origin,
}

/// A port of a Service, as it is for one client.
#[derive(Clone, Debug)]
pub struct ClientPort {
    /// `NAMESPACE/NAME:PORT`, as far as it is known.
    pub name: String,
    /// The port number.
    pub port: u16,
    /// The protocol.
    pub protocol: Protocol,
    /// The endpoints that the client can get.
    pub endpoints: Vec<SocketAddr>,
    /// Why these, or why none.
    pub remark: Option<String>,
}

/// The Service of a trace.
pub struct ProxiedService {
    pub service: Service,
    /// Whether all packets of this client are masqueraded, so that responses return to the node.
    pub masquerades_all: bool,
    /// How a backend is chosen.
    pub selection: String,
}

pub fn backends(addresses: &[SocketAddr]) -> Vec<Backend> {
    let backend = |address: &SocketAddr| Backend {
        address: *address,
        arrives: None,
    };
    addresses.iter().map(backend).collect()
}

pub fn count_backends(addresses: &[SocketAddr]) -> String {
    match addresses.len() {
        1 => "1 backend".to_owned(),
        count => format!("{count} backends"),
    }
}
