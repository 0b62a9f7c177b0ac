//! Datagrams that must not arrive.
use std::net::{IpAddr, Ipv6Addr, UdpSocket};
use std::thread::sleep;
use std::time::Duration;

use anyhow::ensure;

use crate::{Result, Space, repeat_during, wait};

const INTERVAL: Duration = Duration::from_millis(2);

/// Flows of datagrams, each from one namespace to a socket in another.
#[derive(Debug, Default)]
pub struct Forbidden(Vec<Flow>);

#[derive(Debug)]
struct Flow {
    name: String,
    sender: UdpSocket,
    receiver: UdpSocket,
}

impl Forbidden {
    /// Adds a flow to each of these addresses of `to`.
    pub fn add(&mut self, from: &Space, to: &Space, addresses: &[IpAddr]) -> Result {
        let any = Ipv6Addr::UNSPECIFIED.into();
        addresses
            .iter()
            .try_for_each(|address| self.add_with_source((from, any), (to, *address)))
    }

    /// Adds a flow between two addresses.
    pub fn add_with_source(&mut self, from: (&Space, IpAddr), to: (&Space, IpAddr)) -> Result {
        let bind = |(space, address): (&Space, IpAddr)| -> Result<UdpSocket> {
            let socket = space.run(|| UdpSocket::bind((address, 0)))?;
            socket.set_nonblocking(true)?;
            Ok(socket)
        };
        self.0.push(Flow {
            name: format!("{} in {} to {}", from.1, from.0.name(), to.1),
            sender: bind(from)?,
            receiver: bind(to)?,
        });
        Ok(())
    }

    /// Sends datagrams while `body` runs, and fails if one arrives.
    pub fn during<T>(&self, body: impl FnOnce() -> Result<T>) -> Result<T> {
        let value = repeat_during(|| self.send(), body)?;
        let leaks = self.names_where(true);
        ensure!(leaks.is_empty(), "datagrams have arrived: {leaks:?}");
        Ok(value)
    }

    /// The control: waits until each flow has arrived.
    pub fn wait_for_all(&self) -> Result {
        wait::until(wait::TIMEOUT, "the forbidden datagrams", || {
            self.send()?;
            let missing = self.names_where(false);
            ensure!(missing.is_empty(), "missing: {missing:?}");
            Ok(())
        })
    }

    fn send(&self) -> Result {
        for flow in &self.0 {
            // A dropped datagram can make the call fail.
            let _ = flow.sender.send_to(b"x", flow.receiver.local_addr()?);
        }
        sleep(INTERVAL);
        Ok(())
    }

    fn names_where(&self, has_arrived: bool) -> Vec<&str> {
        let flows = self.0.iter();
        let flows = flows.filter(|flow| flow.receiver.peek(&mut [0]).is_ok() == has_arrived);
        flows.map(|flow| flow.name.as_str()).collect()
    }
}
