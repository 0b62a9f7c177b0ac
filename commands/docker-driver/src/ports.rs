//! Checks whether a host port is free. The driver needs this for the ports that it publishes
//! without Docker, because Docker doesn't bind those ports.

use std::io;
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

/// Whether the host port can be bound on the mapping's address, or in both families if the mapping
/// has no address. Logs a warning if not.
pub fn is_free(mapping: &PortMapping) -> bool {
    let addresses = match mapping.host_ip {
        Some(address) => vec![address],
        None => ALL_ADDRESSES.to_vec(),
    };
    for address in addresses {
        let bound = bind(
            SocketAddr::new(address, mapping.host_port),
            mapping.protocol,
        );
        // If the kernel lacks the family or protocol, no program can be using the port, so it
        // counts as free.
        if let Err(error) = bound
            && !is_unsupported(&error)
        {
            warn!(%mapping, %error, "cannot publish the host port of a container");
            return false;
        }
    }
    true
}

/// Binds a socket, and closes it again.
fn bind(address: SocketAddr, protocol: Protocol) -> io::Result<()> {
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
    // A previous server's connections in TIME-WAIT must not make the port look busy.
    socket.set_reuse_address(protocol == Protocol::Tcp)?;
    socket.bind(&address.into())
}

fn is_unsupported(error: &io::Error) -> bool {
    use nix::libc::{EAFNOSUPPORT, EPROTONOSUPPORT, ESOCKTNOSUPPORT};
    matches!(
        error.raw_os_error(),
        Some(EAFNOSUPPORT | EPROTONOSUPPORT | ESOCKTNOSUPPORT)
    )
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};

    use super::*;

    #[test]
    fn port_of_a_server_is_not_free() {
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
        for (protocol, server) in [
            (Protocol::Tcp, tcp.local_addr().unwrap()),
            (Protocol::Udp, udp.local_addr().unwrap()),
        ] {
            let on = |host_ip| PortMapping {
                host_ip,
                host_port: server.port(),
                container_port: 80,
                protocol,
            };
            assert!(!is_free(&on(Some(server.ip()))), "{protocol}");
            assert!(!is_free(&on(None)), "{protocol}");
            assert!(is_free(&on("127.0.0.2".parse().ok())), "{protocol}");
        }
    }
}
