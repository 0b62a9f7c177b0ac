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

use dbus::{Argument, Bus, Method, Reply};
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

/// A systemd-resolved method call whose first argument is the link index.
struct LinkCall<'a> {
    method: &'static str,
    second_argument: Option<Argument<'a>>,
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
                bridge.call_all(registration.settings(&gateways))
            } else {
                bridge.revert()
            }
        };
        spawn_blocking(call).await?
    }

    /// The calls that register the server. The addresses come last, because a link without domains
    /// is a default route.
    fn settings(&self, gateways: &[IpAddr]) -> Vec<LinkCall<'_>> {
        let domains = self.zones.iter().map(|zone| routing_domain(zone)).collect();
        let servers = gateways.iter().map(server_fields).collect();
        let settings = [
            ("SetLinkDefaultRoute", Argument::Bool(false)),
            ("SetLinkDNSSEC", Argument::String("no")),
            ("SetLinkDNSOverTLS", Argument::String("no")),
            ("SetLinkDomains", Argument::Structures("sb", domains)),
            ("SetLinkDNS", Argument::Structures("iay", servers)),
        ];
        settings
            .into_iter()
            .map(|(method, value)| LinkCall {
                method,
                second_argument: Some(value),
            })
            .collect()
    }
}

/// The fields of a `SetLinkDomains` entry: the name, and a flag that makes it a routing domain
/// rather than a search domain.
fn routing_domain(zone: &str) -> Vec<Argument<'_>> {
    vec![Argument::String(zone), Argument::Bool(true)]
}

/// The fields of a server in `SetLinkDNS`: its address family and its address.
fn server_fields<'a>(address: &IpAddr) -> Vec<Argument<'a>> {
    match address {
        IpAddr::V4(v4) => vec![
            Argument::Integer(AF_INET),
            Argument::Bytes(v4.octets().into()),
        ],
        IpAddr::V6(v6) => vec![
            Argument::Integer(AF_INET6),
            Argument::Bytes(v6.octets().into()),
        ],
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
        self.call_all(vec![LinkCall {
            method: "RevertLink",
            second_argument: None,
        }])
    }

    /// Makes the calls for this bridge, stopping at the first failure. Does nothing unless
    /// systemd-resolved is running.
    fn call_all(self, calls: Vec<LinkCall>) -> io::Result<()> {
        let Some(mut bus) = Bus::connect()? else {
            return Ok(());
        };
        // A call would activate the service even if the administrator has stopped it.
        if !bus.has_owner(SERVICE)? {
            return Ok(());
        }
        for call in calls {
            let method = Method {
                destination: SERVICE,
                path: "/org/freedesktop/resolve1",
                interface: "org.freedesktop.resolve1.Manager",
                member: call.method,
            };
            let mut arguments = vec![Argument::Integer(self.index)];
            arguments.extend(call.second_argument);
            let reply = bus.call(method, &arguments)?;
            if let Reply::Error { message, .. } = reply {
                return Err(io::Error::other(format!("{}: {message}", call.method)));
            }
        }
        Ok(())
    }
}

/// Whether an address makes its link relevant to systemd-resolved.
fn is_usable(address: &Address) -> bool {
    let is_link_local =
        matches!(address.network.ip(), IpAddr::V6(v6) if v6.is_unicast_link_local());
    !address.tentative && !is_link_local
}
