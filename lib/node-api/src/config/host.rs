//! Parses the host and port of an elector or an etcd member.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// The maximum length of a name in DNS, and of each of its labels (RFC 1035, section 2.3.4).
const MAX_NAME_LENGTH: usize = 253;
const MAX_LABEL_LENGTH: usize = 63;

/// A normalized host, so that different spellings compare equal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Host {
    Address(IpAddr),
    Name(String),
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum InvalidHost {
    #[error("is empty")]
    Empty,
    #[error("contains a comma or a space, but each host needs its own quotes")]
    Separator,
    #[error("contains a scheme or a prefix length")]
    Slash,
    #[error("has no port from 1 to 65535")]
    Port,
    #[error("is not the address of a host")]
    NoUnicast,
    #[error("is neither an address nor a hostname")]
    Syntax,
}

/// Parses `ADDRESS`, `ADDRESS:PORT`, `NAME` or `NAME:PORT`. An IPv6 address with a port is in
/// brackets.
pub(super) fn parse(text: &str) -> Result<(Host, Option<u16>), InvalidHost> {
    if text.is_empty() {
        return Err(InvalidHost::Empty);
    } else if text.contains(|c: char| c == ',' || c.is_whitespace()) {
        return Err(InvalidHost::Separator);
    } else if text.contains('/') {
        return Err(InvalidHost::Slash);
    }
    let (host, port) = split_host_and_port(text)?;
    if port == Some(0) {
        return Err(InvalidHost::Port);
    }
    if let Host::Address(ip) = host
        && (ip.is_multicast() || ip == Ipv4Addr::BROADCAST)
    {
        return Err(InvalidHost::NoUnicast);
    }
    Ok((host, port))
}

/// Tries each address form in turn, and falls back to parsing `text` as a hostname.
fn split_host_and_port(text: &str) -> Result<(Host, Option<u16>), InvalidHost> {
    if let Ok(ip) = text.parse() {
        return Ok((Host::Address(ip), None));
    }
    let in_brackets = text
        .strip_prefix('[')
        .and_then(|text| text.strip_suffix(']'));
    if let Some(Ok(ip)) = in_brackets.map(str::parse::<Ipv6Addr>) {
        return Ok((Host::Address(ip.into()), None));
    }
    if let Ok(address) = text.parse::<SocketAddr>() {
        return Ok((Host::Address(address.ip()), Some(address.port())));
    }
    match text.split_once(':') {
        Some((name, port)) if !port.contains(':') => {
            let port = port.parse().map_err(|_| InvalidHost::Port)?;
            Ok((parse_name(name)?, Some(port)))
        }
        _ => Ok((parse_name(text)?, None)),
    }
}

/// Parses a hostname. A numeric last label is rejected (RFC 1123, section 2.1), because it suggests
/// a mistyped address.
fn parse_name(text: &str) -> Result<Host, InvalidHost> {
    let name = text.strip_suffix('.').unwrap_or(text);
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    let is_label = |label: &str| {
        (1..=MAX_LABEL_LENGTH).contains(&label.len()) && label.chars().all(is_allowed)
    };
    let last = name.rsplit('.').next().unwrap_or_default();
    if name.len() > MAX_NAME_LENGTH
        || !name.split('.').all(is_label)
        || last.bytes().all(|c| c.is_ascii_digit())
    {
        return Err(InvalidHost::Syntax);
    }
    Ok(Host::Name(name.to_ascii_lowercase()))
}
