//! Converts the published ports of a container to the capability `portMappings`.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};

use nix::libc::{IPPROTO_SCTP, IPPROTO_TCP, IPPROTO_UDP};
use serde_json::{Value, json};

use super::error::Error;
use super::protocol::PortBinding;

/// With more mappings, the cached result could exceed the size limit of its file.
const MAX_PORTS: usize = 8192;

/// The argument for `portmap`, which rejects the ports of other containers.
pub fn mappings(bindings: &[PortBinding]) -> Result<Vec<Value>, Error> {
    if bindings.len() > MAX_PORTS {
        return Err(Error::TooManyPorts(MAX_PORTS));
    }
    bindings.iter().map(mapping).collect()
}

fn mapping(binding: &PortBinding) -> Result<Value, Error> {
    let (address, port) = (binding.host_ip, binding.host_port);
    if port == 0 || binding.host_port_end > port {
        return Err(Error::NoHostPort(binding.port));
    }
    // As with Docker's own networks, a mapping must not take the port of a service of the host.
    let local = (address.unwrap_or(Ipv4Addr::UNSPECIFIED.into()), port);
    let (protocol, bind_error) = match i32::from(binding.proto) {
        IPPROTO_TCP => ("tcp", TcpListener::bind(local).err()),
        IPPROTO_UDP => ("udp", UdpSocket::bind(local).err()),
        IPPROTO_SCTP => ("sctp", None),
        // `portmap` rejects it.
        _ => ("unknown", None),
    };
    if bind_error.is_some_and(|error| error.kind() == ErrorKind::AddrInUse) {
        return Err(Error::PortInUse {
            address: local.0,
            port,
            protocol,
        });
    }
    Ok(json!({
        "hostIP": address.map(|address| address.to_string()).unwrap_or_default(),
        "hostPort": port,
        "containerPort": binding.port,
        "protocol": protocol,
    }))
}
