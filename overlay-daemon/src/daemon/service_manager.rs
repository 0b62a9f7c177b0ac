//! Notifications for systemd (`Type=notify`), by the protocol of sd_notify(3). Without `NOTIFY_SOCKET`, nothing is sent.

use std::convert::Infallible;
use std::env;
use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::warn;

use crate::core::health::{Health, Verdict};
use crate::model::escape;

/// Container runtimes start after the daemon. They wait this long for a node that cannot get ready, for example without its electors.
const MAX_STARTUP_DELAY: Duration = Duration::from_secs(5);
/// Sending blocks while the queue of systemd's socket is full.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// Reports the end of the start-up when pods can be added, or after [`MAX_STARTUP_DELAY`]. Then reports each
/// change of the health, which `systemctl status` shows.
pub(super) async fn report_health(mut health: watch::Receiver<Health>) -> Infallible {
    let ready = health.wait_for(|health| health.new_pods == Verdict::Ok);
    let _ = timeout(MAX_STARTUP_DELAY, ready).await;
    loop {
        // READY=1 has no effect after the first time, so each message makes up for a lost one.
        let status = status(&health.borrow_and_update().new_pods);
        notify(&format!("READY=1\nSTATUS={status}"));
        if health.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Reports that the process is about to replace itself. Its successor reports the end of the reload, as that of a start-up.
pub fn report_reload() {
    let now = clock_gettime(ClockId::CLOCK_MONOTONIC).map(Duration::from);
    let microseconds = now.unwrap_or_default().as_micros();
    notify(&format!("RELOADING=1\nMONOTONIC_USEC={microseconds}"));
}

/// One line: a line feed would start another assignment.
fn status(verdict: &Verdict) -> String {
    match verdict {
        Verdict::Ok => "ready".to_owned(),
        Verdict::Unknown => "not ready: the nodes of the cluster are not known yet".to_owned(),
        Verdict::Failing(condition) => {
            format!("not ready: {}", escape(&condition.problem.to_string()))
        }
    }
}

fn notify(message: &str) {
    if let Some(socket) = env::var_os("NOTIFY_SOCKET")
        && let Err(error) = send(&socket, message)
    {
        warn!(%error, ?socket, "cannot notify the service manager");
    }
}

fn send(socket: &OsStr, message: &str) -> io::Result<()> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    sender.set_write_timeout(Some(SEND_TIMEOUT))?;
    sender.send_to_addr(message.as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::conditions::{Condition, Impact};
    use crate::model::Problem;

    #[test]
    fn abstract_sockets_are_supported() {
        let name = format!("heddle-test-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).unwrap();
        let manager = UnixDatagram::bind_addr(&address).unwrap();
        send(format!("@{name}").as_ref(), "READY=1").unwrap();
        let mut message = [0; 16];
        let length = manager.recv(&mut message).unwrap();
        assert_eq!(&message[..length], b"READY=1");
    }

    #[test]
    fn a_reason_cannot_add_an_assignment() {
        let health = Verdict::Failing(Condition {
            impact: Impact::NoTraffic,
            problem: Problem::new("n2\nMAINPID=1", "broken"),
        });
        assert!(!status(&health).contains('\n'));
    }
}
