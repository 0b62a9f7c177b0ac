//! Finds out which process holds a port.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, UdpSocket};

use base::Protocol;
use procfs::net::{TcpState, tcp, tcp6, udp, udp6};
use procfs::process::{FDTarget, Process, Stat, all_processes};
use procfs::{ProcError, ProcResult};
use tracing::debug;

/// A socket listed in `/proc/net`.
#[derive(Clone, Copy, Debug)]
struct ListedSocket {
    inode: u64,
    /// The user who created the socket.
    uid: u32,
}

/// Describes what holds a port in this network namespace, for example `python3 (PID 4711)`.
///
/// If several processes share the socket, this names the oldest, which opened it. It can only name
/// the user if the process is in another PID namespace or has capabilities that we lack (ptrace(2),
/// "Ptrace access mode checking").
pub fn port_holder(protocol: Protocol, port: u16) -> String {
    let keyword = protocol.keyword();
    let hint = format!("see `ss -lnp --{keyword} sport {port}`");
    match find_socket(protocol, port) {
        Ok(Some(socket)) => match oldest_holder(socket.inode) {
            Some(process) => format!("{} (PID {})", process.comm, process.pid),
            None => format!("a process of user {} ({hint})", socket.uid),
        },
        // Kernel sockets, such as a VXLAN device's, aren't listed.
        Ok(None) => "the kernel".to_owned(),
        Err(error) => {
            debug!(%error, "cannot read the sockets of this host");
            format!("an unknown process ({hint})")
        }
    }
}

/// Describes a failure to bind a port, naming the process that holds it.
pub fn bind_error(protocol: Protocol, port: u16, error: &io::Error) -> String {
    let cause = match error.kind() {
        ErrorKind::AddrInUse => format!("{} holds it", port_holder(protocol, port)),
        _ => error.to_string(),
    };
    format!("cannot open {protocol} port {port}: {cause}")
}

/// Checks whether a UDP port is free by briefly binding it.
pub fn is_udp_port_free(port: u16) -> bool {
    match bind_udp(port) {
        Ok(_) => true,
        // Other errors, such as lacking the privilege for a low port, don't mean that it is taken.
        Err(error) => error.kind() != ErrorKind::AddrInUse,
    }
}

pub fn free_udp_port() -> io::Result<u16> {
    Ok(bind_udp(0)?.local_addr()?.port())
}

/// Binds a port for both address families, or only for IPv4 if the kernel has no IPv6.
fn bind_udp(port: u16) -> io::Result<UdpSocket> {
    match UdpSocket::bind((Ipv6Addr::UNSPECIFIED, port)) {
        Err(error) if error.kind() != ErrorKind::AddrInUse => {
            UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port))
        }
        result => result,
    }
}

/// Finds the IPv4 or IPv6 socket that is listening on `port`.
fn find_socket(protocol: Protocol, port: u16) -> ProcResult<Option<ListedSocket>> {
    let found = match protocol {
        Protocol::Tcp => both_families(tcp(), tcp6())?
            .into_iter()
            .find(|socket| socket.state == TcpState::Listen && socket.local_address.port() == port)
            .map(|socket| ListedSocket {
                inode: socket.inode,
                uid: socket.uid,
            }),
        Protocol::Udp => both_families(udp(), udp6())?
            .into_iter()
            .find(|socket| socket.local_address.port() == port)
            .map(|socket| ListedSocket {
                inode: socket.inode,
                uid: socket.uid,
            }),
        Protocol::Sctp => None,
    };
    Ok(found)
}

fn both_families<T>(v4: ProcResult<Vec<T>>, v6: ProcResult<Vec<T>>) -> ProcResult<Vec<T>> {
    let mut sockets = v4?;
    match v6 {
        Ok(v6) => sockets.extend(v6),
        // The kernel has no IPv6.
        Err(ProcError::NotFound(_)) => {}
        Err(error) => return Err(error),
    }
    Ok(sockets)
}

/// Finds the oldest process that has the socket open. Errors are ignored, because processes can
/// exit during the search and we may not be allowed to inspect some. If there is no result, the
/// caller names the socket's user instead.
fn oldest_holder(inode: u64) -> Option<Stat> {
    all_processes()
        .ok()?
        .filter_map(Result::ok)
        .filter(|process| has_socket(process, inode))
        .filter_map(|process| process.stat().ok())
        .min_by_key(|stat| stat.starttime)
}

/// Whether a process has the socket open. Returns false if the process has exited or can't be
/// inspected, and skips files that are closed during the search.
fn has_socket(process: &Process, inode: u64) -> bool {
    let Ok(files) = process.fd() else {
        return false;
    };
    files
        .filter_map(Result::ok)
        .any(|file| file.target == FDTarget::Socket(inode))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_ipv6_socket_table_may_be_missing() {
        let missing = || Err(ProcError::NotFound(None));
        let denied = Err(ProcError::PermissionDenied(None));
        assert_eq!(both_families(Ok(vec![4]), Ok(vec![6])).unwrap(), [4, 6]);
        assert_eq!(both_families(Ok(vec![4]), missing()).unwrap(), [4]);
        assert!(both_families(missing(), Ok(vec![6])).is_err());
        assert!(both_families(Ok(vec![4]), denied).is_err());
    }
}
