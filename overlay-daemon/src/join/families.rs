//! Chooses the addresses at which a new node contacts the issuer and the electors. The choice
//! matters if the new node lacks IPv4 or IPv6, or has no route to one of their addresses.
//!
//! The `electors` setting lists electors by name or address. `Config::relayed_port` is `None` if
//! the electors don't act as relays.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, UdpSocket};

use base::IpFamily;
use gossip::transit::is_private;
use itertools::Itertools;
use node_api::Problem;
use node_api::config::Config;
use node_api::tunnels::EncryptionMode;

use super::messages::{Admission, ConnectionEnds};
use super::token::Token;

/// Any port will do for a route lookup. This is the "discard" port.
const LOOKUP_PORT: u16 = 9;

impl Admission {
    /// Notes the connection on which the admission has arrived, and adapts the electors' addresses
    /// to this host.
    pub(super) fn received_on(mut self, connection: ConnectionEnds) -> Self {
        self.connection = Some(connection);
        self.adapt_electors(has_route);
        self
    }

    /// Whether the issuer answered at a global IPv6 address. IPv4 is tried first, so this implies
    /// that IPv4 is missing or doesn't connect the hosts.
    pub fn is_by_global_ipv6(&self) -> bool {
        self.connection
            .is_some_and(|connection| connection.dialed.is_ipv6() && !is_private(connection.dialed))
    }

    /// Whether this host has a route to an elector, or cannot tell.
    pub(super) fn has_usable_elector(&self) -> bool {
        let electors = self
            .settings
            .get("electors")
            .and_then(toml::Value::as_array);
        let is_usable = |elector: &toml::Value| {
            let address = elector.as_str().and_then(parse);
            address.is_none_or(|(ip, _)| has_route(ip))
        };
        electors.is_none_or(|electors| electors.iter().any(is_usable))
    }

    /// Switches each elector to its address in the other family if this host can only route to that
    /// address, or if it is a global IPv6 address and we reached the issuer over global IPv6.
    fn adapt_electors(&mut self, has_route: impl Fn(IpAddr) -> bool) {
        let prefers_ipv6 = self.is_by_global_ipv6();
        let Some(toml::Value::Array(electors)) = self.settings.get_mut("electors") else {
            return;
        };
        for elector in electors {
            let Some((ip, port)) = elector.as_str().and_then(parse) else {
                continue;
            };
            let Some(other) = self.other_addresses.get(&ip).copied() else {
                continue;
            };
            let is_better = prefers_ipv6 && other.is_ipv6() && !is_private(other);
            if has_route(other) && (is_better || !has_route(ip)) {
                let with_port = port.map(|port| SocketAddr::new(other, port).to_string());
                *elector = with_port.unwrap_or_else(|| other.to_string()).into();
            }
        }
    }
}

/// Checks that this host can route to enough electors: a majority, or a single one if electors
/// relay. Electors listed by name count as reachable.
///
/// # Errors
/// If it would never get a pod CIDR.
pub(super) fn check_electors(config: &Config, mode: EncryptionMode) -> Result<(), Problem> {
    let addresses = config.electors.iter().filter_map(|text| parse(text));
    let missing = addresses
        .map(|(ip, _)| ip)
        .filter(|ip| !has_route(*ip))
        .collect_vec();
    let needed = match mode.relayed_port(config) {
        Some(_) => 1,
        None => config.electors.len() / 2 + 1,
    };
    let Some(first) = missing.first() else {
        return Ok(());
    };
    if config.electors.len() - missing.len() >= needed {
        return Ok(());
    }
    let family = IpFamily::of(*first);
    let cause = format!(
        "this host has no {family} route to the electors at {}, which have no other address",
        missing.iter().join(", ")
    );
    Err(Problem::new("cannot join", cause).with_remedy(format!(
        "give it {family}, or choose electors with both families: run `heddle electors set NODE` on a node of the cluster"
    )))
}

/// Explains a failed connection to the issuer, if this host's routes reveal the cause.
pub(super) fn missing_path(token: &Token, issuer: IpAddr, error: &io::Error) -> Option<Problem> {
    let family = IpFamily::of(issuer);
    let has_only_private =
        token.public.is_none() && token.addresses.iter().all(|ip| is_private(*ip));
    let (cause, remedy) = match source_for(issuer) {
        Err(_) if error.kind() == ErrorKind::NetworkUnreachable => (
            format!("this host has no {family} route to the issuer of the token at {issuer}"),
            format!("give it {family}, or create the token on a node with both families"),
        ),
        Ok(source) if has_only_private && !is_private(source) => (
            format!(
                "the token has only the private address {issuer}, and this host cannot reach its issuer there"
            ),
            "run `heddle config set --force public_address ADDRESS` and `heddle token create` on that node".to_owned(),
        ),
        _ => return None,
    };
    Some(Problem::new("cannot join", cause).with_remedy(remedy))
}

/// Whether this host has a route to `ip`. A route that rejects packets counts: the host has the
/// family.
fn has_route(ip: IpAddr) -> bool {
    match source_for(ip) {
        Ok(_) => true,
        Err(error) => error.kind() == ErrorKind::HostUnreachable,
    }
}

/// The address from which this host would send. Connecting a UDP socket sends nothing.
fn source_for(ip: IpAddr) -> io::Result<IpAddr> {
    let socket = UdpSocket::bind((IpFamily::of(ip).unspecified(), 0))?;
    socket.connect((ip, LOOKUP_PORT))?;
    Ok(socket.local_addr()?.ip())
}

/// The address and the port of an elector; `None` for a name.
fn parse(elector: &str) -> Option<(IpAddr, Option<u16>)> {
    match elector.parse::<SocketAddr>() {
        Ok(address) => Some((address.ip(), Some(address.port()))),
        Err(_) => Some((elector.parse().ok()?, None)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn adapted(dialed: &str, has_route: fn(IpAddr) -> bool) -> String {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let mut admission = Admission {
            settings: r#"electors = ["192.0.2.1", "192.0.2.2:1", "192.0.2.3", "name"]"#
                .parse()
                .unwrap(),
            other_addresses: [("192.0.2.1", "2001:db8::1"), ("192.0.2.2", "fd00::2")]
                .map(|(ipv4, ipv6)| (ip(ipv4), ip(ipv6)))
                .into(),
            connection: Some(ConnectionEnds {
                local: ip(dialed),
                dialed: ip(dialed),
            }),
            ..Admission::default()
        };
        admission.adapt_electors(has_route);
        let electors = admission.settings["electors"].as_array().unwrap();
        electors.iter().filter_map(toml::Value::as_str).join(" ")
    }

    #[test]
    fn elector_addresses_are_switched_to_a_reachable_family() {
        assert_eq!(
            adapted("192.0.2.1", |_| true),
            "192.0.2.1 192.0.2.2:1 192.0.2.3 name"
        );
        assert_eq!(
            adapted("2001:db8::1", |_| true),
            "2001:db8::1 192.0.2.2:1 192.0.2.3 name"
        );
        assert_eq!(
            adapted("fd00::2", |ip| ip.is_ipv6()),
            "2001:db8::1 [fd00::2]:1 192.0.2.3 name"
        );
    }
}
