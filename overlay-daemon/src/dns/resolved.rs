//! Registers the server with systemd-resolved, as that of the bridge (org.freedesktop.resolve1(5)).
//!
//! The zones are routing domains, and the link is no default route: no other query comes to the server, and no search list changes.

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

const SERVICE: &str = "org.freedesktop.resolve1";
/// The runtime directory of systemd-resolved.
const DIRECTORY: &str = "/run/systemd/resolve";
/// systemd-resolved may start later, or lose its settings. It ignores a call that changes nothing.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);

/// The zones of the server, and the link that has its addresses.
#[derive(Clone, Debug)]
pub struct Registration {
    pub bridge: String,
    pub zones: Vec<String>,
}

impl Registration {
    /// Keeps the settings in force while the bridge is in use. They outlive the daemon, and end with the bridge.
    pub async fn maintain(&self, gateways: &[IpAddr]) -> Infallible {
        let mut last: Option<(Bridge, Instant)> = None;
        let mut reported = None;
        let mut links = crate::system::link_events::LinkEvents::subscribe();
        loop {
            let is_due = |bridge: &Bridge| {
                last.is_none_or(|(known, time)| {
                    known != *bridge || time.elapsed() > REPEAT_INTERVAL
                })
            };
            if let Some(bridge) = Bridge::read(&self.bridge).filter(is_due) {
                let (own, gateways) = (self.clone(), gateways.to_vec());
                let call = move || match bridge.is_in_use {
                    true => bridge.call_all(own.settings(&gateways)),
                    false => bridge.revert(),
                };
                let error = spawn_blocking(call)
                    .await
                    .unwrap_or_else(|error| Err(error.into()))
                    .err()
                    .map(|error| error.to_string());
                if let Some(error) = error.as_ref().filter(|_| error != reported) {
                    warn!(
                        error,
                        "the host cannot resolve the names of containers through systemd-resolved"
                    );
                }
                (last, reported) = (Some((bridge, Instant::now())), error);
            }
            // The first container creates the bridge, and the last one takes its carrier away.
            links.wait(REPEAT_INTERVAL).await;
        }
    }

    /// Methods with their second argument. The servers come last, because a link without domains is a default route.
    fn settings(&self, gateways: &[IpAddr]) -> Vec<(&'static str, Option<Argument<'_>>)> {
        let domain = |zone| vec![Argument::String(zone), Argument::Bool(true)];
        let server = |address: &IpAddr| match address {
            IpAddr::V4(v4) => vec![
                Argument::Integer(AF_INET),
                Argument::Bytes(v4.octets().into()),
            ],
            IpAddr::V6(v6) => vec![
                Argument::Integer(AF_INET6),
                Argument::Bytes(v6.octets().into()),
            ],
        };
        let domains = self.zones.iter().map(String::as_str).map(domain).collect();
        let servers = gateways.iter().map(server).collect();
        let settings = [
            ("SetLinkDefaultRoute", Argument::Bool(false)),
            ("SetLinkDNSSEC", Argument::String("no")),
            ("SetLinkDNSOverTLS", Argument::String("no")),
            ("SetLinkDomains", Argument::Structures("sb", domains)),
            ("SetLinkDNS", Argument::Structures("iay", servers)),
        ];
        settings.map(|(method, value)| (method, Some(value))).into()
    }
}

/// Removes the settings of a bridge that stays.
pub fn revert(bridge: &str) {
    if let Some(Err(error)) = Bridge::read(bridge).map(Bridge::revert) {
        debug!(%error, "cannot remove the settings from systemd-resolved");
    }
}

/// The bridge, as systemd-resolved sees it.
#[derive(Clone, Copy, PartialEq)]
struct Bridge {
    index: i32,
    /// Whether it has a carrier and an address. systemd-resolved disregards the domains of other links, and lists their servers in
    /// its resolv.conf for all queries (`write_resolv_conf_server`, src/resolve/resolved-resolv-conf.c).
    is_in_use: bool,
}

impl Bridge {
    /// `None` also on a host without systemd-resolved.
    fn read(name: &str) -> Option<Self> {
        let mut handle = Path::new(DIRECTORY).exists().then(Handle::new)?.ok()?;
        let link = handle.link(name).ok()??;
        let is_usable = |address: &Address| {
            let is_link_local =
                matches!(address.network.ip(), IpAddr::V6(v6) if v6.is_unicast_link_local());
            !address.tentative && !is_link_local
        };
        Some(Self {
            index: link.index.try_into().ok()?,
            // A bridge that has never lost its carrier has the operational state UNKNOWN, which systemd counts as up.
            is_in_use: link.carrier
                && handle
                    .addresses(Some(link.index))
                    .ok()?
                    .iter()
                    .any(is_usable),
        })
    }

    fn revert(self) -> io::Result<()> {
        self.call_all(vec![("RevertLink", None)])
    }

    fn call_all(self, calls: Vec<(&str, Option<Argument>)>) -> io::Result<()> {
        let Some(mut bus) = Bus::connect()? else {
            return Ok(());
        };
        // A call would start a service that the administrator has stopped.
        if !bus.has_owner(SERVICE)? {
            return Ok(());
        }
        for (member, value) in calls {
            let method = Method {
                destination: SERVICE,
                path: "/org/freedesktop/resolve1",
                interface: "org.freedesktop.resolve1.Manager",
                member,
            };
            let arguments =
                Vec::from_iter([Argument::Integer(self.index)].into_iter().chain(value));
            if let Reply::Error { message, .. } = bus.call(method, &arguments)? {
                return Err(io::Error::other(format!("{member}: {message}")));
            }
        }
        Ok(())
    }
}
