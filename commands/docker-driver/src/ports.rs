//! Holds the published ports of a container, and chooses those that Docker leaves to the driver.
//!
//! `portmap` translates the packets before they reach a socket. Bound sockets make other programs, Docker among them, get "address in use".

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use base::Protocol;
use nix::libc::IPPROTO_SCTP;
use node_host::port_mapping::PortMapping;
use socket2::{Domain, Socket, Type};

use super::error::Error;
use super::protocol::PortBinding;

/// With more mappings, the cached result could exceed the size limit of its file.
const MAX_PORTS: usize = 8192;
/// The kernel chooses a port for one address family, and the other family may be using it.
const CHOICES: usize = 16;
const ALL_ADDRESSES: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::UNSPECIFIED),
    IpAddr::V6(Ipv6Addr::UNSPECIFIED),
];

/// The ports of one container, until this is dropped.
#[derive(Debug, Default)]
pub struct HeldPorts {
    pub mappings: Vec<PortMapping>,
    sockets: Vec<Socket>,
}

impl HeldPorts {
    /// Takes all of the ports, or none.
    pub fn take(bindings: &[PortBinding]) -> Result<Self, Error> {
        if bindings.len() > MAX_PORTS {
            return Err(Error::TooManyPorts(MAX_PORTS));
        }
        let mut held = Self::default();
        // Fixed ports come first, so that no choice takes one of them.
        let (fixed, open): (Vec<_>, Vec<_>) = bindings
            .iter()
            .partition(|it| it.host_port > 0 && it.host_port_end <= it.host_port);
        fixed
            .into_iter()
            .chain(open)
            .try_for_each(|binding| held.choose(binding))?;
        Ok(held)
    }

    /// Takes the ports that a previous driver has published, as far as they are free.
    pub fn resume(mappings: Vec<PortMapping>) -> Self {
        let mut held = Self::default();
        for mapping in mappings {
            let _ = held.hold(mapping);
        }
        held
    }

    fn choose(&mut self, binding: &PortBinding) -> Result<(), Error> {
        let protocol =
            Protocol::from_number(binding.proto).ok_or(Error::UnknownProtocol(binding.proto))?;
        if binding.host_ip == Some(Ipv6Addr::LOCALHOST.into()) {
            return Err(Error::Ipv6Loopback(binding.port));
        }
        let (first, last) = (
            binding.host_port,
            binding.host_port_end.max(binding.host_port),
        );
        let attempts = if first == 0 {
            CHOICES
        } else {
            usize::from(last - first) + 1
        };
        for host_port in (first..=last).cycle().take(attempts) {
            match self.hold(PortMapping {
                host_ip: binding.host_ip,
                host_port,
                container_port: binding.port,
                protocol,
            }) {
                Err(error) if error.kind() == ErrorKind::AddrInUse => {}
                held => {
                    return held.map_err(Error::io(format!(
                        "hold host port {host_port}/{}",
                        protocol.keyword()
                    )));
                }
            }
        }
        Err(Error::PortInUse {
            address: binding.host_ip.unwrap_or(ALL_ADDRESSES[0]),
            ports: if first == last {
                first.to_string()
            } else {
                format!("{first}-{last}")
            },
            protocol: protocol.keyword(),
        })
    }

    /// The kernel chooses the host port 0.
    fn hold(&mut self, mut mapping: PortMapping) -> io::Result<()> {
        let mut sockets = Vec::new();
        for address in mapping
            .host_ip
            .map_or(ALL_ADDRESSES.into(), |address| vec![address])
        {
            match bind(
                SocketAddr::new(address, mapping.host_port),
                mapping.protocol,
            ) {
                Ok(socket) => {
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

/// A stream socket does not listen, so that a connection which is not translated is refused.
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
