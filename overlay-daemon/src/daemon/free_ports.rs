//! Checks that the daemon's ports are free before it is started.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};

use base::Protocol::{self, Tcp, Udp};
use netlink::Handle;
use node_api::Problem;
use node_api::config::Config;
use node_api::names::TUNNEL;
use node_api::tunnels::EncryptionMode;

use crate::system::port_holder::bind_error;

/// A stand-in for the gateway address. For both, only a socket bound to the wildcard address causes
/// a conflict.
const UNUSED_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 176);

/// Briefly binds each port that a gossip node needs.
///
/// # Errors
/// If another program holds one of the ports.
pub fn check_ports(config: &Config, mode: EncryptionMode) -> Result<(), Problem> {
    let links = Handle::new()?.links()?;
    let mut ports = Vec::new();
    for protocol in [Udp, Tcp] {
        ports.push(("gossip_port", protocol, config.gossip_port));
        ports.push(("probe_port", protocol, config.probe_port));
        if config.names {
            check(
                "names_port",
                protocol,
                (UNUSED_ADDRESS, config.names_port).into(),
            )?;
        }
    }
    // VXLAN devices can share a port, so an existing one isn't a conflict.
    if !links
        .iter()
        .any(|link| link.kind.as_deref() == Some("vxlan"))
    {
        ports.push(("vxlan_port", Udp, config.vxlan_port));
    }
    if !links.iter().any(|link| link.name.starts_with(TUNNEL)) {
        let port = mode.tunnel_port(config);
        ports.extend(port.map(|port| ("wireguard_port", Udp, port)));
    }
    for (key, protocol, port) in ports {
        check_wildcard(key, protocol, port)?;
    }
    Ok(())
}

/// Checks that WireGuard's port is free by binding it briefly. Use this on a running node that has
/// not started WireGuard yet.
///
/// # Errors
/// If another program holds the port.
pub fn check_tunnel_port(config: &Config) -> Result<(), Problem> {
    check_wildcard("wireguard_port", Udp, config.wireguard_port)
}

fn check_wildcard(key: &str, protocol: Protocol, port: u16) -> Result<(), Problem> {
    check(key, protocol, (Ipv4Addr::UNSPECIFIED, port).into())?;
    check(key, protocol, (Ipv6Addr::UNSPECIFIED, port).into())
}

fn check(key: &str, protocol: Protocol, address: SocketAddr) -> Result<(), Problem> {
    let bound: io::Result<()> = match protocol {
        Tcp => TcpListener::bind(address).map(drop),
        _ => UdpSocket::bind(address).map(drop),
    };
    match bound {
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            let remedy = format!(
                "stop that program, or choose another port for a new cluster: with `heddle provision --init --set {key}=PORT`, or with `heddle config set {key} PORT` before `heddle init`"
            );
            Err(Problem::new(
                format!("{key:?}"),
                bind_error(protocol, address.port(), &error),
            )
            .with_remedy(remedy))
        }
        // Other errors, such as those on a host without IPv6, don't mean that the port is taken.
        _ => Ok(()),
    }
}
