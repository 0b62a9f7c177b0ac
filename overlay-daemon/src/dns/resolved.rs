//! Registers our server with systemd-resolved as the DNS server of the bridge or, while no
//! container runs, of the [`idle_link`] (org.freedesktop.resolve1(5)).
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

use super::idle_link;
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
    /// Keeps the settings applied. They outlive the daemon, and disappear with their link.
    pub async fn maintain(&self, gateways: &[IpAddr]) -> Infallible {
        // The links' state when the settings were last sent, and when that was.
        let mut last_calls: Option<([Option<DnsLink>; 2], Instant)> = None;
        let mut last_error = None;
        let mut events = LinkEvents::subscribe();
        loop {
            let is_due = |links: &[Option<DnsLink>; 2]| match last_calls {
                Some((known, time)) => known != *links || time.elapsed() > REPEAT_INTERVAL,
                None => true,
            };
            if let Some(links) = self.find_links().filter(is_due) {
                let (registration, gateways) = (self.clone(), gateways.to_vec());
                // The calls block.
                let result = spawn_blocking(move || registration.apply(links, &gateways)).await;
                let error = result
                    .map_err(io::Error::from)
                    .flatten()
                    .err()
                    .map(|it| it.to_string());
                if error != last_error
                    && let Some(error) = &error
                {
                    warn!(
                        error,
                        "the host cannot resolve the names of containers through systemd-resolved"
                    );
                }
                // A failed attempt can change the links, which must not cause the next one.
                let links = self
                    .find_links()
                    .filter(|_| error.is_some())
                    .unwrap_or(links);
                last_calls = Some((links, Instant::now()));
                last_error = error;
            }
            // The first container creates the bridge, and it loses carrier when the last one
            // leaves.
            events.wait(REPEAT_INTERVAL).await;
        }
    }

    /// The bridge and the idle link. `None` on a host without systemd-resolved, and after an error.
    fn find_links(&self) -> Option<[Option<DnsLink>; 2]> {
        if !Path::new(DIRECTORY).exists() {
            return None;
        }
        let read = || {
            Ok([
                DnsLink::read(&self.bridge)?,
                DnsLink::read(idle_link::NAME)?,
            ])
        };
        read()
            .inspect_err(|error: &netlink::Error| debug!(%error, "cannot read the links for systemd-resolved"))
            .ok()
    }

    /// Registers the server on the bridge if that is in use, and otherwise on the idle link.
    fn apply(&self, [bridge, idle]: [Option<DnsLink>; 2], gateways: &[IpAddr]) -> io::Result<()> {
        if let Some(bridge) = bridge.filter(|it| it.is_in_use) {
            self.register(bridge, gateways)?;
            return idle_link::remove().map(drop).map_err(io::Error::other);
        }
        if let Some(bridge) = bridge {
            bridge.revert()?;
        }
        if Resolved::connect()?.is_none() {
            return Ok(());
        }
        idle_link::ensure(gateways).map_err(io::Error::other)?;
        // A new link's event leads here again.
        let current = DnsLink::read(idle_link::NAME).map_err(io::Error::other)?;
        match idle.filter(|it| it.is_in_use && idle == current) {
            Some(idle) => self.register(idle, gateways),
            None => Ok(()),
        }
    }

    /// Registers the server. The addresses are set last, because resolved would send all queries to
    /// a link that has servers but no domains yet.
    fn register(&self, DnsLink { index, .. }: DnsLink, gateways: &[IpAddr]) -> io::Result<()> {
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
    if Path::new(DIRECTORY).exists()
        && let Ok(Some(bridge)) = DnsLink::read(name)
        && let Err(error) = bridge.revert()
    {
        debug!(%error, "cannot remove the settings from systemd-resolved");
    }
}

/// A link with the gateway addresses, as systemd-resolved sees it.
#[derive(Clone, Copy, PartialEq)]
struct DnsLink {
    index: i32,
    /// Whether the link has a carrier and an address. If it lacks either, systemd-resolved
    /// ignores its domains, and lists its servers in resolv.conf for all queries
    /// (`write_resolv_conf_server`, src/resolve/resolved-resolv-conf.c).
    is_in_use: bool,
}

impl DnsLink {
    /// Reads the link from the kernel; `None` if it is missing.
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

    /// Removes all settings of the link from systemd-resolved.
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
