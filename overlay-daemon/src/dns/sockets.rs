//! The sockets of the server. They lack `FD_CLOEXEC`, so that a reloaded daemon and the keeper inherit them.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, FromRawFd, RawFd};

use base::Protocol;
use nix::fcntl::OFlag;
use nix::sys::socket::{SockaddrStorage, getsockname, setsockopt, sockopt};
use socket2::{Domain, Socket, Type};

/// The receive buffer holds about 4,000 queries during a restart. The send buffer is larger than the queue of an unresolved neighbour
/// (`unres_qlen_bytes`), which the responses to a vanished client would otherwise fill.
const UDP_BUFFER: usize = 2 << 20;
const BACKLOG: i32 = 1024;

#[derive(Debug)]
pub struct Listener {
    pub socket: Socket,
    pub address: SocketAddr,
    pub protocol: Protocol,
}

impl Listener {
    /// The address need not exist yet: the first container creates the bridge.
    pub fn bind(address: SocketAddr, protocol: Protocol) -> io::Result<Self> {
        let kind = match protocol {
            Protocol::Udp => Type::DGRAM,
            _ => Type::STREAM,
        };
        let socket = Socket::new(Domain::for_address(address), kind, None)?;
        match address {
            SocketAddr::V4(_) => socket.set_freebind_v4(true)?,
            SocketAddr::V6(_) => socket.set_freebind_v6(true)?,
        }
        // With UDP, it would let other processes share the port.
        socket.set_reuse_address(protocol == Protocol::Tcp)?;
        socket.bind(&address.into())?;
        match protocol {
            Protocol::Udp => {
                // They fail in a user namespace, which leaves the default sizes.
                let _ = setsockopt(&socket, sockopt::RcvBufForce, &UDP_BUFFER);
                let _ = setsockopt(&socket, sockopt::SndBufForce, &UDP_BUFFER);
            }
            _ => socket.listen(BACKLOG)?,
        }
        socket.set_cloexec(false)?;
        Ok(Self {
            socket,
            address,
            protocol,
        })
    }

    pub fn key(&self) -> (SocketAddr, Protocol) {
        (self.address, self.protocol)
    }
}

pub fn descriptors(listeners: &[Listener]) -> Vec<RawFd> {
    listeners
        .iter()
        .map(|listener| listener.socket.as_raw_fd())
        .collect()
}

/// Takes the IP sockets that this process has inherited or received. A process calls it once, before [`Listener::bind`].
///
/// `LISTEN_FDS` would not do: it is outdated after a reload, which keeps the process id and the environment.
pub fn take_inherited() -> Vec<Listener> {
    let entries = fs::read_dir("/proc/self/fd")
        .into_iter()
        .flatten()
        .flatten();
    let numbers: Vec<RawFd> = entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect();
    let mut listeners = Vec::<Listener>::new();
    for listener in numbers.into_iter().filter_map(take) {
        if listeners.iter().all(|other| other.key() != listener.key()) {
            listeners.push(listener);
        }
    }
    listeners
}

fn take(descriptor: RawFd) -> Option<Listener> {
    const STDERR: RawFd = 2;
    let name: SockaddrStorage = getsockname(descriptor).ok()?;
    let v4 = name
        .as_sockaddr_in()
        .map(|address| SocketAddr::from(*address));
    let address = v4.or_else(|| {
        name.as_sockaddr_in6()
            .map(|address| SocketAddr::from(*address))
    })?;
    if descriptor <= STDERR || is_closed_on_exec(descriptor)? {
        return None;
    }
    #[allow(unsafe_code, reason = "no safe function takes an inherited descriptor")]
    // SAFETY: It is open, and has no owner: all IP sockets that this program opens have `FD_CLOEXEC`, except for those of
    // `Listener::bind`, which runs later.
    let socket = unsafe { Socket::from_raw_fd(descriptor) };
    let protocol = if socket.r#type().ok()? == Type::STREAM {
        Protocol::Tcp
    } else {
        Protocol::Udp
    };
    Some(Listener {
        socket,
        address,
        protocol,
    })
}

/// See proc_pid_fdinfo(5).
fn is_closed_on_exec(descriptor: RawFd) -> Option<bool> {
    let info = fs::read_to_string(format!("/proc/self/fdinfo/{descriptor}")).ok()?;
    let flags = info.lines().find_map(|line| line.strip_prefix("flags:"))?;
    Some(i32::from_str_radix(flags.trim(), 8).ok()? & OFlag::O_CLOEXEC.bits() != 0)
}
