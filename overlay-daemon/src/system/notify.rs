//! Sends sd_notify(3) messages to systemd. Does nothing unless `NOTIFY_SOCKET` is set.
//!
//! The `sd-notify` crate cannot replace this module: it treats an abstract socket's name as a file
//! path, and sends without a timeout.

use std::env;
use std::ffi::OsStr;
use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use nix::sys::socket::{ControlMessage, MsgFlags, UnixAddr, sendmsg};
use tracing::warn;

const VARIABLE: &str = "NOTIFY_SOCKET";
/// Sending blocks while the queue of systemd's socket is full.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether a service manager has started this process and receives its messages.
pub fn has_service_manager() -> bool {
    env::var_os(VARIABLE).is_some()
}

/// Sends newline-separated `KEY=value` assignments, along with any file descriptors. Failures are
/// logged.
pub fn notify(message: &str, descriptors: &[RawFd]) {
    if let Some(socket) = env::var_os(VARIABLE)
        && let Err(error) = send(&socket, message, descriptors)
    {
        warn!(%error, ?socket, "cannot notify the service manager");
    }
}

/// Sends one datagram. `socket` is a path, or an abstract socket name if it starts with `@`.
fn send(socket: &OsStr, message: &str, descriptors: &[RawFd]) -> io::Result<()> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => UnixAddr::new_abstract(name)?,
        None => UnixAddr::new(socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    sender.set_write_timeout(Some(SEND_TIMEOUT))?;
    let rights = (!descriptors.is_empty()).then_some(ControlMessage::ScmRights(descriptors));
    let text = [IoSlice::new(message.as_bytes())];
    sendmsg(
        sender.as_raw_fd(),
        &text,
        rights.as_slice(),
        MsgFlags::empty(),
        Some(&address),
    )?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::SocketAddr;

    use super::*;

    #[test]
    fn abstract_sockets_are_supported() {
        let name = format!("heddle-test-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).unwrap();
        let manager = UnixDatagram::bind_addr(&address).unwrap();
        send(format!("@{name}").as_ref(), "READY=1", &[]).unwrap();
        let mut message = [0; 16];
        let length = manager.recv(&mut message).unwrap();
        assert_eq!(&message[..length], b"READY=1");
    }
}
