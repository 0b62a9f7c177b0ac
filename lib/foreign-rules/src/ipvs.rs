//! Reads the virtual servers of IPVS from `/proc/net/ip_vs` (`ip_vs_info_seq_show`,
//! net/netfilter/ipvs/ip_vs_ctl.c).

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::{fs, io};

use base::Protocol;
use netlink::{Error, Result};

/// This file is world-readable, and exists only while the `ip_vs` module is loaded.
const TABLE: &str = "/proc/thread-self/net/ip_vs";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VirtualServer {
    pub protocol: Protocol,
    pub address: SocketAddr,
    pub backends: Vec<SocketAddr>,
}

/// The virtual servers of this network namespace; none if the kernel has no IPVS.
pub fn read() -> Result<Vec<VirtualServer>> {
    match fs::read_to_string(TABLE) {
        Ok(text) => Ok(parse(&text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(Error::io(format!("read {TABLE}"))(error)),
    }
}

/// Parses the contents of `/proc/net/ip_vs`. Each virtual server has one line, followed by one line
/// starting with `->` for each of its backends. The headings are skipped, and so are
/// servers that are selected by a firewall mark.
pub fn parse(text: &str) -> Vec<VirtualServer> {
    let mut servers = Vec::new();
    let mut lines = text.lines().map(first_two_words).peekable();
    while let Some((kind, server)) = lines.next() {
        let mut backends = Vec::new();
        while let Some((_, backend)) = lines.next_if(|(kind, _)| *kind == "->") {
            backends.extend(address(backend));
        }
        if let (Some(protocol), Some(address)) = (Protocol::from_keyword(kind), address(server)) {
            servers.push(VirtualServer {
                protocol,
                address,
                backends,
            });
        }
    }
    servers
}

fn first_two_words(line: &str) -> (&str, &str) {
    let mut words = line.split_whitespace();
    let first = words.next().unwrap_or_default();
    (first, words.next().unwrap_or_default())
}

/// Parses a hexadecimal address and port, such as `0A600001:01BB` or `[fd00:0000:…:0001]:01BB`.
fn address(text: &str) -> Option<SocketAddr> {
    let (host, port) = text.rsplit_once(':')?;
    let host: IpAddr = match host.strip_prefix('[') {
        Some(ipv6) => ipv6.strip_suffix(']')?.parse().ok()?,
        None => Ipv4Addr::from(u32::from_str_radix(host, 16).ok()?).into(),
    };
    Some(SocketAddr::new(host, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In the format of Linux 6.1.
    const LISTING: &str = "\
IP Virtual Server version 1.2.1 (size=4096)
Prot LocalAddress:Port Scheduler Flags
  -> RemoteAddress:Port Forward Weight ActiveConn InActConn
TCP  0A600001:01BB rr
  -> C0000201:192B      Masq    1      0          0
UDP  [fd96:0000:0000:0000:0000:0000:0000:000a]:0035 rr
  -> [fd32:0000:0000:0001:0000:0000:0000:0002]:0035      Masq    1      0          0
  -> [fd32:0000:0000:0003:0000:0000:0000:0002]:0035      Masq    1      0          0
TCP  0A60000A:0050 rr
FWM  00000001 rr
  -> C0000202:0050      Route   1      0          0
";

    #[test]
    fn servers_and_their_backends_are_parsed() {
        let show = |it: &VirtualServer| {
            format!("{} {} {:?}", it.address, it.protocol.keyword(), it.backends)
        };
        assert_eq!(
            Vec::from_iter(parse(LISTING).iter().map(show)),
            [
                "10.96.0.1:443 tcp [192.0.2.1:6443]",
                "[fd96::a]:53 udp [[fd32:0:0:1::2]:53, [fd32:0:0:3::2]:53]",
                "10.96.0.10:80 tcp []",
            ]
        );
    }
}
