//! Watches this host's IP addresses.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use async_util::publish;
use netlink::{Address, Handle, Monitor};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::warn;

use super::readiness::Readiness;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait after an event before reading the addresses. If an address comes back within
/// this time, as when a DHCP client replaces it, BGP sessions stay up.
const DELAY: Duration = Duration::from_millis(200);

/// Publishes the addresses after each change.
pub async fn run(out: watch::Sender<Vec<Address>>) -> Infallible {
    loop {
        let Err(error) = follow(&out).await;
        warn!(%error, "cannot read the addresses of this node");
        sleep(RETRY_INTERVAL).await;
    }
}

/// Rereads all addresses after each kernel event, until a socket fails.
async fn follow(out: &watch::Sender<Vec<Address>>) -> io::Result<Infallible> {
    let mut monitor = Monitor::addresses().map_err(io::Error::other)?;
    let readiness = Readiness::of(&monitor)?;
    loop {
        // The dump below covers all events so far.
        monitor.drain(drop).map_err(io::Error::other)?;
        // A dump can wait for the RTNL lock, which would delay BFD.
        let addresses = spawn_blocking(|| Handle::new()?.addresses(None)).await?;
        publish(out, addresses.map_err(io::Error::other)?);
        readiness.wait().await?;
        readiness.clear();
        sleep(DELAY).await;
    }
}
