//! The server's sockets. `FD_CLOEXEC` is cleared on them, so that a reloaded daemon and the keeper
//! inherit them.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, FromRawFd, RawFd};

use base::Protocol;
use nix::fcntl::OFlag;
use nix::sys::socket::{SockaddrStorage, getsockname, setsockopt, sockopt};
use socket2::{Domain, Socket, Type};
use tracing::warn;

/// The receive buffer holds about 4,000 queries during a restart. The send buffer is larger than
/// the queue of an unresolved neighbour (`unres_qlen_bytes`), which the responses to a vanished
/// client would otherwise fill.
const UDP_BUFFER: usize = 2 << 20;
const BACKLOG: i32 = 1024;

/// A bound UDP socket, or a listening TCP socket.
#[derive(Debug)]
pub struct Listener {
    pub socket: Socket,
    pub address: SocketAddr,
    pub protocol: Protocol,
}

impl Listener {
    /// Opens a socket. The address need not exist yet: the first container creates the bridge.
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
        // With UDP, `SO_REUSEADDR` would let other processes share the port.
        socket.set_reuse_address(protocol == Protocol::Tcp)?;
        socket.bind(&address.into())?;
        match protocol {
            Protocol::Udp => {
                // Both calls fail in a user namespace, which leaves the default sizes.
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

    /// Uniquely identifies the socket within the server.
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

/// Takes ownership of the IP sockets that this process inherited or received. Must be called only
/// once, before [`Listener::bind`].
///
/// We can't use `LISTEN_FDS`: a reload keeps the PID and the environment, so the variable is stale
/// afterwards.
pub fn take_inherited() -> Vec<Listener> {
    let descriptors = match open_descriptors() {
        Ok(descriptors) => descriptors,
        Err(error) => {
            warn!(%error, "cannot look for the DNS sockets of the previous daemon");
            return Vec::new();
        }
    };
    let mut listeners = Vec::<Listener>::new();
    for descriptor in descriptors {
        let Some(listener) = take_if_inherited(descriptor) else {
            continue;
        };
        // After a reload, a socket is both inherited and received from the keeper. The duplicate is
        // closed.
        let is_duplicate = listeners.iter().any(|other| other.key() == listener.key());
        if !is_duplicate {
            listeners.push(listener);
        }
    }
    listeners
}

fn open_descriptors() -> io::Result<Vec<RawFd>> {
    let mut descriptors = Vec::new();
    for entry in fs::read_dir("/proc/self/fd")? {
        let name = entry?.file_name();
        // Each name in this directory is a number.
        if let Some(Ok(descriptor)) = name.to_str().map(str::parse) {
            descriptors.push(descriptor);
        }
    }
    Ok(descriptors)
}

/// Takes ownership of a descriptor if it is an IP socket without `FD_CLOEXEC`. Descriptors that
/// cannot be examined are skipped: they are not sockets, or were closed after the listing.
fn take_if_inherited(descriptor: RawFd) -> Option<Listener> {
    const STDERR: RawFd = 2;
    let name: SockaddrStorage = getsockname(descriptor).ok()?;
    let address = match name.as_sockaddr_in() {
        Some(v4) => SocketAddr::from(*v4),
        None => SocketAddr::from(*name.as_sockaddr_in6()?),
    };
    if descriptor <= STDERR || is_closed_on_exec(descriptor)? {
        return None;
    }
    #[allow(unsafe_code, reason = "no safe function takes an inherited descriptor")]
    // SAFETY: The descriptor is open, and has no owner: all IP sockets that this program opens have
    // `FD_CLOEXEC`, except for those of `Listener::bind`, which runs later.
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

/// Whether a descriptor has `FD_CLOEXEC`, according to proc_pid_fdinfo(5). `None` if that cannot be
/// read: the caller then leaves the descriptor alone, because it may have an owner.
fn is_closed_on_exec(descriptor: RawFd) -> Option<bool> {
    let info = fs::read_to_string(format!("/proc/self/fdinfo/{descriptor}")).ok()?;
    let octal = info.lines().find_map(|line| line.strip_prefix("flags:"))?;
    let flags = i32::from_str_radix(octal.trim(), 8).ok()?;
    Some(flags & OFlag::O_CLOEXEC.bits() != 0)
}
