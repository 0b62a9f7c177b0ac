//! Follows the addresses of this host.

use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::time::Duration;

use async_util::publish;
use netlink::{Address, Handle, Monitor};
use tokio::io::Interest;
use tokio::net::UnixDatagram;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::warn;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// An address that returns within this time, as when a DHCP client replaces it, ends no BGP session.
const DELAY: Duration = Duration::from_millis(200);

/// Publishes the addresses after each change.
pub async fn run(out: watch::Sender<Vec<Address>>) -> Infallible {
    loop {
        let Err(error) = follow(&out).await;
        warn!(%error, "cannot read the addresses of this node");
        sleep(RETRY_INTERVAL).await;
    }
}

async fn follow(out: &watch::Sender<Vec<Address>>) -> io::Result<Infallible> {
    let mut monitor = Monitor::addresses().map_err(io::Error::other)?;
    // Only for its readiness: `AsyncFd` has no safe constructor.
    let events = UnixDatagram::from_std(monitor.as_fd().try_clone_to_owned()?.into())?;
    loop {
        monitor.drain(drop).map_err(io::Error::other)?;
        // A dump can wait for the RTNL lock, which would delay BFD.
        let addresses = spawn_blocking(|| Handle::new()?.addresses(None)).await?;
        publish(out, addresses.map_err(io::Error::other)?);
        events.readable().await?;
        // This clears the readiness.
        let _ = events.try_io(Interest::READABLE, || {
            Err::<(), _>(ErrorKind::WouldBlock.into())
        });
        sleep(DELAY).await;
    }
}
