//! Binds host ports for containers started by a driver older than 0.3.0. For all other containers,
//! Docker binds them.
//!
//! `portmap` translates packets before they reach a socket. We bind only so that other programs,
//! including Docker, get "address in use".

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use base::Protocol;
use nix::libc::IPPROTO_SCTP;
use node_host::port_mapping::PortMapping;
use socket2::{Domain, Socket, Type};
use tracing::warn;

const ALL_ADDRESSES: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::UNSPECIFIED),
    IpAddr::V6(Ipv6Addr::UNSPECIFIED),
];

/// One container's host ports, which stay bound until this is dropped.
#[derive(Debug, Default)]
pub struct HeldPorts {
    pub mappings: Vec<PortMapping>,
    sockets: Vec<Socket>,
}

impl HeldPorts {
    /// Binds the ports that are free, and logs the others. For the host port 0, the kernel chooses
    /// a port.
    pub fn take(mappings: &[PortMapping]) -> Self {
        let mut held = Self::default();
        for mapping in mappings {
            if let Err(error) = held.hold(*mapping) {
                warn!(%mapping, %error, "cannot hold the host port of a container");
            }
        }
        held
    }

    /// Binds the host port on the mapping's address, or in both families if it has none. On
    /// failure, nothing stays bound.
    fn hold(&mut self, mut mapping: PortMapping) -> io::Result<()> {
        let mut sockets = Vec::new();
        let addresses = match mapping.host_ip {
            Some(address) => vec![address],
            None => ALL_ADDRESSES.to_vec(),
        };
        for address in addresses {
            let local = SocketAddr::new(address, mapping.host_port);
            match bind(local, mapping.protocol) {
                Ok(socket) => {
                    // If the kernel has chosen the port, the next family gets the same one.
                    let bound = socket.local_addr()?.as_socket();
                    mapping.host_port = bound.map_or(mapping.host_port, |bound| bound.port());
                    sockets.push(socket);
                }
                // No program can use a port of a family or protocol that the kernel lacks.
                Err(error) if mapping.host_port > 0 && is_unsupported(&error) => {}
                Err(error) => return Err(error),
            }
        }
        self.sockets.append(&mut sockets);
        self.mappings.push(mapping);
        Ok(())
    }
}

/// Binds a socket. A stream socket does not listen, so that a connection which is not translated is
/// refused.
fn bind(address: SocketAddr, protocol: Protocol) -> io::Result<Socket> {
    let (kind, number) = match protocol {
        Protocol::Tcp => (Type::STREAM, None),
        Protocol::Udp => (Type::DGRAM, None),
        Protocol::Sctp => (Type::STREAM, Some(IPPROTO_SCTP.into())),
    };
    let socket = Socket::new(Domain::for_address(address), kind, number)?;
    // The address may be one that moves between hosts.
    if address.is_ipv4() {
        socket.set_freebind_v4(true)?;
    } else {
        socket.set_freebind_v6(true)?;
        socket.set_only_v6(true)?;
    }
    match socket.bind(&address.into()) {
        // The connections of a previous server may be in TIME-WAIT.
        Err(error) if error.kind() == ErrorKind::AddrInUse && protocol == Protocol::Tcp => {
            socket.set_reuse_address(true)?;
            socket.bind(&address.into())?;
            socket.set_reuse_address(false)?;
        }
        bound => bound?,
    }
    Ok(socket)
}

fn is_unsupported(error: &io::Error) -> bool {
    use nix::libc::{EAFNOSUPPORT, EPROTONOSUPPORT, ESOCKTNOSUPPORT};
    matches!(
        error.raw_os_error(),
        Some(EAFNOSUPPORT | EPROTONOSUPPORT | ESOCKTNOSUPPORT)
    )
}
