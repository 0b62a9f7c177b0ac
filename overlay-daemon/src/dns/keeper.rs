//! Without systemd, the process `heddle keep-sockets` holds the sockets from one daemon to the
//! next.
//!
//! The keeper inherits the sockets. Its stdin is a Unix socket listening in `run_dir`, on which the
//! daemon sends one-byte requests. Each daemon takes the sockets from the previous keeper, starts
//! its own keeper, and then dismisses the previous one.

use std::fs;
use std::io::{self, ErrorKind, IoSlice, IoSliceMut, Read, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{self, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::socket::{ControlMessage, MsgFlags, getsockopt, recvmsg, sendmsg, sockopt};
use nix::sys::wait::waitpid;
use nix::unistd::{Pid, geteuid};
use node_host::run_files;
use tracing::debug;

use super::sockets::{self, Listener};
use crate::system::poll::wait_readable;

/// The request for the sockets. The response is one byte, with the sockets attached.
const HAND_OVER: u8 = b's';
/// The request to exit: the keeper closes the sockets, responds with its PID, and exits.
const DISMISS: u8 = b'q';
/// How long a keeper runs without a daemon. By then, clients have long since given up on their
/// queries.
const LIFETIME: Duration = Duration::from_secs(30);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// UDP and TCP for both address families.
const MAX_SOCKETS: usize = 4;

/// Holds the inherited sockets until a daemon dismisses this process, or none has been connected
/// for 30 s.
///
/// # Errors
/// If stdin is not a listening Unix socket.
pub fn keep_sockets() -> io::Result<()> {
    let listeners = sockets::take_inherited();
    let control = UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    // Fails if stdin is not a Unix socket.
    control.local_addr()?;
    let mut daemon: Option<UnixStream> = None;
    let mut deadline = Instant::now() + LIFETIME;
    loop {
        match &daemon {
            Some(daemon) => wait_readable([control.as_fd(), daemon.as_fd()], None),
            None => wait_readable([control.as_fd()], Some(deadline)),
        }
        // Usually no connection is waiting. If accepting a daemon fails, that daemon logs that it
        // cannot take over the sockets.
        if let Ok(new_daemon) = accept_daemon(&control) {
            daemon = Some(new_daemon);
        }
        let Some(mut client) = daemon.as_ref() else {
            if Instant::now() >= deadline {
                return Ok(());
            }
            continue;
        };
        match read_request(client) {
            Ok(HAND_OVER) => {
                // The keeper has no log. The daemon notices that the response is missing.
                let _ = send_sockets(client, &listeners);
            }
            Ok(DISMISS) => {
                drop(listeners);
                return client.write_all(&process::id().to_ne_bytes());
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            // The daemon exited or speaks another protocol. Wait for the next one.
            Ok(_) | Err(_) => {
                daemon = None;
                deadline = Instant::now() + LIFETIME;
            }
        }
    }
}

/// Accepts a waiting connection if it comes from root or from our own user.
fn accept_daemon(control: &UnixListener) -> io::Result<UnixStream> {
    const ROOT: u32 = 0;
    let (client, _) = control.accept()?;
    client.set_nonblocking(true)?;
    let user = getsockopt(&client, sockopt::PeerCredentials)?.uid();
    if user != ROOT && user != geteuid().as_raw() {
        return Err(ErrorKind::PermissionDenied.into());
    }
    Ok(client)
}

fn read_request(mut daemon: &UnixStream) -> io::Result<u8> {
    let mut request = [0];
    daemon.read_exact(&mut request)?;
    Ok(request[0])
}

/// Sends the response to [`HAND_OVER`].
fn send_sockets(daemon: &UnixStream, listeners: &[Listener]) -> nix::Result<()> {
    let descriptors = sockets::descriptors(listeners);
    let data = [IoSlice::new(&[HAND_OVER])];
    let rights = [ControlMessage::ScmRights(&descriptors)];
    sendmsg::<()>(
        daemon.as_raw_fd(),
        &data,
        &rights,
        MsgFlags::MSG_NOSIGNAL,
        None,
    )?;
    Ok(())
}

/// The connection to a keeper.
#[derive(Debug)]
pub(super) struct Keeper(UnixStream);

impl Keeper {
    /// Starts a keeper, which inherits all of the server's sockets, and connects to it.
    pub fn start(run_dir: &Path) -> io::Result<Self> {
        Self::remove_socket(run_dir);
        let control = UnixListener::bind(path(run_dir))?;
        control.set_nonblocking(true)?;
        let keeper = Self::connect(run_dir)?;
        #[allow(
            clippy::disallowed_methods,
            reason = "it is another instance of this program"
        )]
        let mut command = Command::new("/proc/self/exe");
        command
            .arg0("heddle")
            .arg("keep-sockets")
            .env_clear()
            .current_dir("/")
            .process_group(0)
            .stdin(OwnedFd::from(control))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        Ok(keeper)
    }

    /// Connects to the running keeper. Fails if there is none.
    pub fn connect(run_dir: &Path) -> io::Result<Self> {
        let connection = UnixStream::connect(path(run_dir))?;
        connection.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        Ok(Self(connection))
    }

    /// Removes the control socket's file, so that no daemon finds the keeper.
    pub fn remove_socket(run_dir: &Path) {
        if let Err(error) = fs::remove_file(path(run_dir))
            && error.kind() != ErrorKind::NotFound
        {
            debug!(%error, "cannot remove the socket of `heddle keep-sockets`");
        }
    }

    /// Copies the keeper's sockets into this process. The kernel adds them to our open descriptors,
    /// where [`sockets::take_inherited`] finds them, so there is no need to parse the control
    /// message.
    pub fn receive_sockets(&mut self) -> io::Result<()> {
        self.0.write_all(&[HAND_OVER])?;
        let mut byte = [0];
        let mut rights = nix::cmsg_space!([RawFd; MAX_SOCKETS]);
        let mut data = [IoSliceMut::new(&mut byte)];
        recvmsg::<()>(
            self.0.as_raw_fd(),
            &mut data,
            Some(&mut rights),
            MsgFlags::empty(),
        )?;
        Ok(())
    }

    /// Tells the keeper to exit, and returns once it has closed its sockets.
    pub fn dismiss(mut self) -> io::Result<()> {
        let mut pid = [0; 4];
        self.0.set_nonblocking(false)?;
        self.0.write_all(&[DISMISS])?;
        self.0.read_exact(&mut pid)?;
        // After a reload, the keeper is our child and must be reaped. Otherwise the call just
        // fails.
        let _ = waitpid(Pid::from_raw(i32::from_ne_bytes(pid)), None);
        Ok(())
    }

    /// Returns when the keeper has closed the connection, for example because it was killed.
    pub async fn wait_until_lost(&self) -> io::Result<()> {
        self.0.set_nonblocking(true)?;
        let connection = tokio::net::UnixStream::from_std(self.0.try_clone()?)?;
        // The keeper never sends unsolicited data, so readable means closed.
        connection.readable().await
    }
}

fn path(run_dir: &Path) -> PathBuf {
    run_dir.join(run_files::DNS_KEEPER)
}
