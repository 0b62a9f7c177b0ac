//! Which process holds a port.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, UdpSocket};

use base::Protocol;
use procfs::ProcResult;
use procfs::net::{TcpState, tcp, tcp6, udp, udp6};
use procfs::process::{FDTarget, Process, all_processes};

/// What holds a port in this network namespace, for example `python3 (PID 4711)`. Of several processes with the same socket, it is
/// the oldest, which opened it. Only the user is known of a process in another PID namespace, or with capabilities that this one
/// lacks (ptrace(2), "Ptrace access mode checking").
pub fn port_holder(protocol: Protocol, port: u16) -> String {
    // The sockets of the kernel, such as those of VXLAN devices, are not in the tables.
    let Some((inode, uid)) = socket(protocol, port) else {
        return "the kernel".to_owned();
    };
    let processes = all_processes().into_iter().flatten();
    let holders = processes
        .filter_map(Result::ok)
        .filter(|process| has_socket(process, inode))
        .filter_map(|process| process.stat().ok());
    match holders.min_by_key(|stat| stat.starttime) {
        Some(stat) => format!("{} (PID {})", stat.comm, stat.pid),
        None => {
            let protocol = protocol.keyword();
            format!("a process of user {uid} (see `ss -lnp --{protocol} sport {port}`)")
        }
    }
}

/// Why a port cannot be opened, with the name of the process that holds it.
pub fn bind_error(protocol: Protocol, port: u16, error: &io::Error) -> String {
    let cause = match error.kind() {
        ErrorKind::AddrInUse => format!("{} holds it", port_holder(protocol, port)),
        _ => error.to_string(),
    };
    format!("cannot open {protocol} port {port}: {cause}")
}

/// Whether no socket uses this port.
pub fn is_udp_port_free(port: u16) -> bool {
    let in_use = |error: &io::Error| error.kind() == ErrorKind::AddrInUse;
    !bind_udp(port).is_err_and(|error| in_use(&error))
}

/// A port that no socket uses.
///
/// # Errors
/// If all are in use.
pub fn free_udp_port() -> io::Result<u16> {
    Ok(bind_udp(0)?.local_addr()?.port())
}

/// For both address families, or only IPv4 if the kernel has no IPv6.
fn bind_udp(port: u16) -> io::Result<UdpSocket> {
    match UdpSocket::bind((Ipv6Addr::UNSPECIFIED, port)) {
        Err(error) if error.kind() != ErrorKind::AddrInUse => {
            UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port))
        }
        result => result,
    }
}

/// The inode and the user id of the socket.
fn socket(protocol: Protocol, port: u16) -> Option<(u64, u32)> {
    fn all<T>(v4: ProcResult<Vec<T>>, v6: ProcResult<Vec<T>>) -> impl Iterator<Item = T> {
        v4.into_iter().chain(v6).flatten()
    }
    match protocol {
        Protocol::Tcp => all(tcp(), tcp6())
            .find(|socket| socket.state == TcpState::Listen && socket.local_address.port() == port)
            .map(|socket| (socket.inode, socket.uid)),
        Protocol::Udp => all(udp(), udp6())
            .find(|socket| socket.local_address.port() == port)
            .map(|socket| (socket.inode, socket.uid)),
        Protocol::Sctp => None,
    }
}

fn has_socket(process: &Process, inode: u64) -> bool {
    let Ok(files) = process.fd() else {
        return false;
    };
    files
        .filter_map(Result::ok)
        .any(|file| file.target == FDTarget::Socket(inode))
}
