//! Parsers for resolv.conf(5) name servers, hosts(5) lines, and the file that lists each
//! container's custom name servers.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};

use nix::net::if_::if_nametoindex;

pub const DNS_PORT: u16 = 53;

/// The servers given with `docker run --dns`, keyed by container address. The driver writes them to
/// [`Self::FILE`], one line per container address, and the daemon forwards that container's queries
/// to them.
#[derive(Debug, Default)]
pub struct ChosenServers(pub BTreeMap<IpAddr, Vec<IpAddr>>);

impl ChosenServers {
    /// The name of the file in `run_dir`.
    pub const FILE: &str = "name-servers";

    /// Parses the content of [`Self::FILE`]. Words that aren't addresses are skipped, as in
    /// resolv.conf.
    pub fn parse(text: &str) -> Self {
        let mut servers = BTreeMap::new();
        for line in text.lines() {
            let mut addresses = words(line).filter_map(|word| word.parse::<IpAddr>().ok());
            if let Some(container) = addresses.next() {
                servers.insert(container, addresses.collect());
            }
        }
        Self(servers)
    }
}

impl fmt::Display for ChosenServers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (container, servers) in &self.0 {
            write!(f, "{container}")?;
            for server in servers {
                write!(f, " {server}")?;
            }
            writeln!(f)?;
        }
        Ok(())
    }
}

/// This host's name servers, including systemd-resolved's upstream servers.
pub fn servers_of_host() -> Vec<IpAddr> {
    let files = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];
    let texts = files
        .into_iter()
        .flat_map(|file| cni::files::read_text(file.as_ref()));
    let mut servers: Vec<IpAddr> = texts
        .flat_map(|text| parse_servers(&text))
        .map(|it| it.ip())
        .collect();
    servers.sort();
    servers.dedup();
    servers
}

/// The name servers in the host's /etc/resolv.conf. Like the C library, we treat an unreadable file
/// as empty, and an empty file selects the server on the loopback address.
pub fn configured_servers() -> Vec<SocketAddr> {
    parse_servers(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default())
}

/// Parses the name servers in a resolv.conf(5), defaulting to 127.0.0.1. All other lines are
/// ignored, even invalid ones.
pub fn parse_servers(text: &str) -> Vec<SocketAddr> {
    let mut servers: Vec<_> = cni::resolv_conf::parse(text)
        .nameservers
        .iter()
        // A comment may follow the address without a space.
        .filter_map(|value| words(value).next())
        .filter_map(parse_server)
        .collect();
    if servers.is_empty() {
        servers.push((Ipv4Addr::LOCALHOST, DNS_PORT).into());
    }
    servers
}

/// Parses `ADDRESS` or `IPV6_ADDRESS%SCOPE`. Returns `None` if it is invalid, so that we skip the
/// line just as the C library does.
fn parse_server(text: &str) -> Option<SocketAddr> {
    let Some((address, scope)) = text.split_once('%') else {
        return Some(SocketAddr::new(text.parse().ok()?, DNS_PORT));
    };
    let interface_index = match if_nametoindex(scope) {
        Ok(index) => index,
        // A scope that is not the name of an interface may be its index.
        Err(_) => scope.parse().ok()?,
    };
    let flow_info = 0;
    Some(SocketAddrV6::new(address.parse().ok()?, DNS_PORT, flow_info, interface_index).into())
}

/// The words of a line, without its comment.
pub fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(['#', ';'])
        .next()
        .unwrap_or_default()
        .split_whitespace()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comment_may_follow_a_name_server() {
        let text = "nameserver 10.0.0.1#a\n nameserver 10.0.0.2 ; b\nnameserver #10.0.0.3\n";
        let servers = parse_servers(text);
        assert_eq!(format!("{servers:?}"), "[10.0.0.1:53, 10.0.0.2:53]");
    }
}
