//! Without systemd, the process `heddle keep-sockets` holds the sockets from one daemon to the next.
//!
//! It inherits them, and as its stdin a Unix socket that listens in `run_dir`. Its client is the daemon, which sends requests of one byte.
//! Each daemon takes the sockets of the previous keeper, starts its own, and dismisses the previous one.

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

use super::sockets;
use crate::system::poll::wait_readable;

/// The response is one byte with the sockets.
const HAND_OVER: u8 = b's';
/// The keeper closes the sockets, responds with its process id, and exits.
const DISMISS: u8 = b'q';
/// Without a daemon. Clients have long given up their queries by then.
const LIFETIME: Duration = Duration::from_secs(30);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// UDP and TCP for both address families.
const MAX_SOCKETS: usize = 4;

/// Holds the inherited sockets until a daemon dismisses this process, or none has been connected for 30 s.
///
/// # Errors
/// If stdin is not a listening Unix socket.
pub fn keep_sockets() -> io::Result<()> {
    let listeners = sockets::take_inherited();
    let control = UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    control.local_addr()?;
    let mut daemon: Option<UnixStream> = None;
    let mut deadline = Instant::now() + LIFETIME;
    loop {
        match &daemon {
            Some(daemon) => wait_readable([control.as_fd(), daemon.as_fd()], None),
            None => wait_readable([control.as_fd()], Some(deadline)),
        }
        daemon = accept(&control).or(daemon);
        let Some(mut client) = daemon.as_ref() else {
            if Instant::now() >= deadline {
                return Ok(());
            }
            continue;
        };
        let mut request = [0];
        match (client.read(&mut request), request) {
            (Ok(1), [HAND_OVER]) => {
                let descriptors = sockets::descriptors(&listeners);
                let (data, rights) = (
                    [IoSlice::new(&request)],
                    [ControlMessage::ScmRights(&descriptors)],
                );
                let _ = sendmsg::<()>(
                    client.as_raw_fd(),
                    &data,
                    &rights,
                    MsgFlags::MSG_NOSIGNAL,
                    None,
                );
            }
            (Ok(1), [DISMISS]) => {
                drop(listeners);
                return client.write_all(&process::id().to_ne_bytes());
            }
            (Err(error), _) if error.kind() == ErrorKind::WouldBlock => {}
            _ => (daemon, deadline) = (None, Instant::now() + LIFETIME),
        }
    }
}

fn accept(control: &UnixListener) -> Option<UnixStream> {
    let (client, _) = control.accept().ok()?;
    client.set_nonblocking(true).ok()?;
    let peer = getsockopt(&client, sockopt::PeerCredentials).ok()?;
    [0, geteuid().as_raw()]
        .contains(&peer.uid())
        .then_some(client)
}

/// The connection to a keeper.
#[derive(Debug)]
pub(super) struct Keeper(UnixStream);

impl Keeper {
    /// Starts a keeper with all sockets of the server.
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

    /// Fails if none is running.
    pub fn connect(run_dir: &Path) -> io::Result<Self> {
        let connection = UnixStream::connect(path(run_dir))?;
        connection.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        Ok(Self(connection))
    }

    pub fn remove_socket(run_dir: &Path) {
        let _ = fs::remove_file(path(run_dir));
    }

    /// Copies its sockets into this process, for [`sockets::take_inherited`].
    pub fn receive_sockets(&mut self) -> io::Result<()> {
        self.0.write_all(&[HAND_OVER])?;
        let (mut byte, mut rights) = ([0], nix::cmsg_space!([RawFd; MAX_SOCKETS]));
        let mut data = [IoSliceMut::new(&mut byte)];
        recvmsg::<()>(
            self.0.as_raw_fd(),
            &mut data,
            Some(&mut rights),
            MsgFlags::empty(),
        )?;
        Ok(())
    }

    /// Returns when it has closed its sockets.
    pub fn dismiss(mut self) -> io::Result<()> {
        let mut pid = [0; 4];
        self.0.set_nonblocking(false)?;
        self.0.write_all(&[DISMISS])?;
        self.0.read_exact(&mut pid)?;
        // After a reload, it is a child of this process.
        let _ = waitpid(Pid::from_raw(i32::from_ne_bytes(pid)), None);
        Ok(())
    }

    /// Returns when the keeper has closed the connection, for example because it was killed.
    pub async fn lost(&self) -> io::Result<()> {
        self.0.set_nonblocking(true)?;
        tokio::net::UnixStream::from_std(self.0.try_clone()?)?
            .readable()
            .await
    }
}

fn path(run_dir: &Path) -> PathBuf {
    run_dir.join("dns-keeper.sock")
}
