//! The syntax of resolv.conf(5) and hosts(5).

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV6};

use nix::net::if_::if_nametoindex;

/// The port of name servers.
pub const DNS_PORT: u16 = 53;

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
