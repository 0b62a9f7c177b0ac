//! Connections that must fail, and how.
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::ensure;
use lab::{Result, Space};

const TIMEOUT: Duration = Duration::from_secs(1);

/// The packets of a connection are dropped without a response, as by a ClusterNetworkPolicy.
pub fn expect_dropped(from: &Space, to: SocketAddr) -> Result {
    expect_error(from, to, ErrorKind::TimedOut)
}

/// The connection is reset at once, as by a closed port or a NetworkPolicy.
pub fn expect_refused(from: &Space, to: SocketAddr) -> Result {
    expect_error(from, to, ErrorKind::ConnectionRefused)
}

fn expect_error(from: &Space, to: SocketAddr, expected: ErrorKind) -> Result {
    let result = from.run(|| TcpStream::connect_timeout(&to, TIMEOUT));
    ensure!(
        result.as_ref().is_err_and(|error| error.kind() == expected),
        "{} -> {to}: {result:?} instead of {expected:?}",
        from.name()
    );
    Ok(())
}
