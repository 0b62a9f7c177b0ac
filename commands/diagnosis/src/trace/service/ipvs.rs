//! Services in IPVS, from `/proc/net/ip_vs` (net/netfilter/ipvs/ip_vs_ctl.c,
//! `ip_vs_info_seq_show`).

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::rules::{Backends, ProxyPort, ProxyRules};
use crate::trace::result::{Protocol, ProxyMode};

/// Parses the file: a line for each virtual server, followed by a line with `->` for each of its
/// backends. Other lines, such as the headings, are skipped. `None` if the file contains no
/// Service.
pub fn parse(text: &str) -> Option<ProxyRules> {
    let mut ports: Vec<ProxyPort> = Vec::new();
    for line in text.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            ["->", server, ..] => {
                if let (Some(server), Some(port)) = (address(server), ports.last_mut()) {
                    port.backends.all.push(server);
                    port.backends.external.push(server);
                }
            }
            [protocol @ ("TCP" | "UDP" | "SCTP"), virtual_server, ..] => {
                if let Some(server) = address(virtual_server)
                    && let Some(protocol) = Protocol::from_keyword(protocol)
                {
                    ports.push(ProxyPort {
                        name: server.to_string(),
                        address: Some(server.ip()),
                        port: server.port(),
                        protocol,
                        backends: Backends::default(),
                    });
                }
            }
            _ => {}
        }
    }
    (!ports.is_empty()).then(|| ProxyRules::new(ProxyMode::Ipvs, ports))
}

/// Parses a hexadecimal address and port, such as `0A600001:01BB` or `[fd00:0000:…:0001]:01BB`.
/// Returns `None` for anything else, such as a column heading.
fn address(text: &str) -> Option<SocketAddr> {
    let (host, port) = text.rsplit_once(':')?;
    let port = u16::from_str_radix(port, 16).ok()?;
    let in_brackets = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'));
    let host: IpAddr = match in_brackets {
        Some(v6) => v6.parse().ok()?,
        None => Ipv4Addr::from(u32::from_str_radix(host, 16).ok()?).into(),
    };
    Some(SocketAddr::new(host, port))
}

#[cfg(test)]
mod tests {

    use super::*;

    /// From Linux 6.1.
    const TABLE: &str = "\
IP Virtual Server version 1.2.1 (size=4096)
Prot LocalAddress:Port Scheduler Flags
  -> RemoteAddress:Port Forward Weight ActiveConn InActConn
TCP  0A600001:01BB rr
  -> C0000201:192B      Masq    1      0          0
UDP  [fd96:0000:0000:0000:0000:0000:0000:000a]:0035 rr
  -> [fd32:0000:0000:0001:0000:0000:0000:0002]:0035      Masq    1      0          0
  -> [fd32:0000:0000:0003:0000:0000:0000:0002]:0035      Masq    1      0          0
TCP  0A60000A:0050 rr
";

    #[test]
    fn services_and_their_backends_are_parsed() {
        let rules = parse(TABLE).unwrap();
        let shown: Vec<String> = rules
            .ports
            .iter()
            .map(|port| {
                format!(
                    "{} {} {:?}",
                    port.name,
                    port.protocol.keyword(),
                    port.backends.all
                )
            })
            .collect();
        assert_eq!(
            shown,
            [
                "10.96.0.1:443 tcp [192.0.2.1:6443]",
                "[fd96::a]:53 udp [[fd32:0:0:1::2]:53, [fd32:0:0:3::2]:53]",
                "10.96.0.10:80 tcp []",
            ]
        );
        assert_eq!(parse("IP Virtual Server version 1.2.1\n"), None);
    }
}
