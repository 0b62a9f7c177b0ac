//! Guards and masquerading affect only the packets that they exist for, and the commands name a
//! guard that drops.
pub mod broadcasts;
pub mod connections;
pub mod default_route;
pub mod ports;

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::overlay::Member;
use lab::{Result, Space};

/// The upper bound for a datagram that arrives, and for a reaction of the daemon.
const TIMEOUT: Duration = Duration::from_secs(20);

fn bind(space: &Space, address: impl Into<SocketAddr>) -> Result<UdpSocket> {
    let address = address.into();
    let socket = space.run(|| UdpSocket::bind(address));
    let socket = socket.with_context(|| format!("{address} in {}", space.name()))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    Ok(socket)
}

fn unspecified(family: IpAddr) -> IpAddr {
    match family {
        IpAddr::V4(_) => [0_u8; 4].into(),
        IpAddr::V6(_) => [0_u8; 16].into(),
    }
}

/// Waits until the status and `heddle doctor` name the guard.
fn expect_reported(member: &Member, guard: &str) -> Result {
    member.wait_for(guard, |status| status["drops"][guard].is_u64())?;
    let doctor = member.heddle("doctor -o wide").output()?.stdout;
    ensure!(doctor.contains(&format!("guard {guard}:")), "{doctor}");
    Ok(())
}

/// Fails unless `heddle trace` ends at the guard.
fn expect_traced(member: &Member, arguments: &str, guard: &str) -> Result {
    let output = member.heddle(&format!("trace {arguments}")).output()?;
    let names_guard = output.stdout.contains(&format!("guard {guard}"));
    ensure!(!output.status.success() && names_guard, "{output:?}");
    Ok(())
}
