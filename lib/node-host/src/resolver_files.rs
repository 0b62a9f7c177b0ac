//! The syntax of resolv.conf(5) and hosts(5), and of the file with the name servers that containers have chosen.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};

use nix::net::if_::if_nametoindex;

/// The port of name servers.
pub const DNS_PORT: u16 = 53;

/// The servers of `docker run --dns`, by the container's address. The driver writes them to [`Self::FILE`], one container address and its
/// servers in each line, and the daemon forwards that container's queries to them.
#[derive(Debug, Default)]
pub struct ChosenServers(pub BTreeMap<IpAddr, Vec<IpAddr>>);

impl ChosenServers {
    /// The name of the file in `run_dir`.
    pub const FILE: &str = "name-servers";

    /// Ignores words that are no addresses.
    pub fn parse(text: &str) -> Self {
        let entry = |line| {
            let mut addresses = words(line).filter_map(|word| word.parse().ok());
            Some((addresses.next()?, addresses.collect()))
        };
        Self(text.lines().filter_map(entry).collect())
    }
}

impl fmt::Display for ChosenServers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (container, servers) in &self.0 {
            write!(f, "{container}")?;
            servers
                .iter()
                .try_for_each(|server| write!(f, " {server}"))?;
            writeln!(f)?;
        }
        Ok(())
    }
}

/// The servers of resolv.conf(5), which are the local one by default. Other lines do not matter, even invalid ones.
pub fn parse_servers(text: &str) -> Vec<SocketAddr> {
    let server = |line| match words(line).collect::<Vec<_>>()[..] {
        ["nameserver", address, ..] => parse_server(address),
        _ => None,
    };
    let mut servers: Vec<_> = text.lines().filter_map(server).collect();
    if servers.is_empty() {
        servers.push((Ipv4Addr::LOCALHOST, DNS_PORT).into());
    }
    servers
}

fn parse_server(text: &str) -> Option<SocketAddr> {
    let Some((address, scope)) = text.split_once('%') else {
        return Some(SocketAddr::new(text.parse().ok()?, DNS_PORT));
    };
    let index = if_nametoindex(scope).ok().or_else(|| scope.parse().ok())?;
    Some(SocketAddrV6::new(address.parse().ok()?, DNS_PORT, 0, index).into())
}

/// The words of a line, without its comment.
pub fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(['#', ';'])
        .next()
        .unwrap_or_default()
        .split_whitespace()
}
