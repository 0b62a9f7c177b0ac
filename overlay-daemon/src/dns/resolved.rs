//! Registers our server with systemd-resolved as the bridge's DNS server
//! (org.freedesktop.resolve1(5)).
//!
//! The zones are registered as routing domains, and the link is not a default route. The server
//! therefore gets no other queries, and search lists are unaffected.

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use dbus::{Arguments, Bus, Method, Reply};
use netlink::Handle;
use netlink::address::Address;
use nix::libc::{AF_INET, AF_INET6};
use tokio::task::spawn_blocking;
use tracing::{debug, warn};

use crate::system::link_events::LinkEvents;

const SERVICE: &str = "org.freedesktop.resolve1";
/// The runtime directory of systemd-resolved.
const DIRECTORY: &str = "/run/systemd/resolve";
/// The interval at which the settings are sent again: systemd-resolved may start later, or lose
/// them. It ignores a call that changes nothing.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);

/// The server's zones, and the bridge that carries its addresses.
#[derive(Clone, Debug)]
pub struct ResolvedRegistration {
    pub bridge: String,
    pub zones: Vec<String>,
}

impl ResolvedRegistration {
    /// Keeps the settings applied while the bridge is in use. They outlive the daemon, and
    /// disappear with the bridge.
    pub async fn maintain(&self, gateways: &[IpAddr]) -> Infallible {
        // The bridge's state when the settings were last sent, and when that was.
        let mut last_calls: Option<(Bridge, Instant)> = None;
        let mut last_error = None;
        let mut links = LinkEvents::subscribe();
        loop {
            let is_due = |bridge: &Bridge| match last_calls {
                Some((known, time)) => known != *bridge || time.elapsed() > REPEAT_INTERVAL,
                None => true,
            };
            if let Some(bridge) = Bridge::find(&self.bridge).filter(is_due) {
                let result = self.apply(bridge, gateways).await;
                let error = result.err().map(|error| error.to_string());
                if error != last_error
                    && let Some(error) = &error
                {
                    warn!(
                        error,
                        "the host cannot resolve the names of containers through systemd-resolved"
                    );
                }
                last_calls = Some((bridge, Instant::now()));
                last_error = error;
            }
            // The first container creates the bridge, and it loses carrier when the last one
            // leaves.
            links.wait(REPEAT_INTERVAL).await;
        }
    }

    /// Sends the settings if the bridge is in use, and reverts them otherwise. The calls block, so
    /// they run on another thread.
    async fn apply(&self, bridge: Bridge, gateways: &[IpAddr]) -> io::Result<()> {
        let registration = self.clone();
        let gateways = gateways.to_vec();
        let call = move || {
            if bridge.is_in_use {
                registration.register(bridge, &gateways)
            } else {
                bridge.revert()
            }
        };
        spawn_blocking(call).await?
    }

    /// Registers the server. The addresses are set last, because resolved would send all queries to
    /// a link that has servers but no domains yet.
    fn register(&self, Bridge { index, .. }: Bridge, gateways: &[IpAddr]) -> io::Result<()> {
        let Some(mut resolved) = Resolved::connect()? else {
            return Ok(());
        };
        // `true` makes each zone a routing domain rather than a search domain.
        let domains: Vec<_> = self
            .zones
            .iter()
            .map(|zone| (zone.as_str(), true))
            .collect();
        let servers: Vec<_> = gateways.iter().map(server_fields).collect();
        resolved.call("SetLinkDefaultRoute", &(index, false))?;
        resolved.call("SetLinkDNSSEC", &(index, "no"))?;
        resolved.call("SetLinkDNSOverTLS", &(index, "no"))?;
        resolved.call("SetLinkDomains", &(index, domains))?;
        resolved.call("SetLinkDNS", &(index, servers))
    }
}

/// The fields of a server in `SetLinkDNS`: its address family and its address.
fn server_fields(address: &IpAddr) -> (i32, Vec<u8>) {
    match address {
        IpAddr::V4(v4) => (AF_INET, v4.octets().into()),
        IpAddr::V6(v6) => (AF_INET6, v6.octets().into()),
    }
}

/// Reverts the settings, for when the bridge itself is not being deleted.
pub fn revert(name: &str) {
    let Some(bridge) = Bridge::find(name) else {
        return;
    };
    if let Err(error) = bridge.revert() {
        debug!(%error, "cannot remove the settings from systemd-resolved");
    }
}

/// The bridge, as systemd-resolved sees it.
#[derive(Clone, Copy, PartialEq)]
struct Bridge {
    index: i32,
    /// Whether the bridge has a carrier and an address. If a link lacks either, systemd-resolved
    /// ignores its domains, and lists its servers in resolv.conf for all queries
    /// (`write_resolv_conf_server`, src/resolve/resolved-resolv-conf.c).
    is_in_use: bool,
}

impl Bridge {
    /// `None` on a host without systemd-resolved, and if the bridge is missing or cannot be read.
    fn find(name: &str) -> Option<Self> {
        if !Path::new(DIRECTORY).exists() {
            return None;
        }
        match Self::read(name) {
            Ok(bridge) => bridge,
            Err(error) => {
                debug!(%error, "cannot read the bridge for systemd-resolved");
                None
            }
        }
    }

    /// Reads the bridge from the kernel; `None` if it is missing.
    fn read(name: &str) -> netlink::Result<Option<Self>> {
        let mut handle = Handle::new()?;
        let Some(link) = handle.link(name)? else {
            return Ok(None);
        };
        // Check the carrier rather than the operational state: a bridge that has never lost its
        // carrier is in state UNKNOWN, which systemd treats as up.
        let is_in_use = link.carrier && handle.addresses(Some(link.index))?.iter().any(is_usable);
        Ok(Some(Self {
            // The kernel's index is a positive `int`.
            index: link.index.cast_signed(),
            is_in_use,
        }))
    }

    /// Removes all settings of the bridge from systemd-resolved.
    fn revert(self) -> io::Result<()> {
        match Resolved::connect()? {
            Some(mut resolved) => resolved.call("RevertLink", &self.index),
            None => Ok(()),
        }
    }
}

/// A system bus connection for calls to systemd-resolved.
struct Resolved(Bus);

impl Resolved {
    /// Connects to the system bus. Returns `None` if systemd-resolved is not running, because D-Bus
    /// activation would otherwise start it on our first call, even if the administrator has stopped
    /// it.
    fn connect() -> io::Result<Option<Self>> {
        let Some(mut bus) = Bus::connect()? else {
            return Ok(None);
        };
        let is_running = bus.has_owner(SERVICE)?;
        Ok(is_running.then_some(Self(bus)))
    }

    fn call(&mut self, member: &str, arguments: &impl Arguments) -> io::Result<()> {
        let method = Method {
            destination: SERVICE,
            path: "/org/freedesktop/resolve1",
            interface: "org.freedesktop.resolve1.Manager",
            member,
        };
        match self.0.call(method, arguments)? {
            Reply::Error { message } => Err(io::Error::other(format!("{member}: {message}"))),
            _ => Ok(()),
        }
    }
}

/// Whether an address makes its link relevant to systemd-resolved.
fn is_usable(address: &Address) -> bool {
    let is_link_local =
        matches!(address.network.ip(), IpAddr::V6(v6) if v6.is_unicast_link_local());
    !address.tentative && !is_link_local
}
