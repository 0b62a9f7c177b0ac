//! The nftables rules of a testbed: the administrator's firewall, Services and packet loss.
use std::fmt;

use itertools::Itertools;

use super::connection::LOST_DSCP;
use super::plan::{Host, Pair};
use super::script::Route;

/// An administrator's rule for the connections to a server port.
#[derive(Clone, Copy, Debug)]
pub enum Rule {
    /// Drops the client's packets after the SYN.
    DropRequests(u16),
    DropReplies(u16),
    BlockNew(u16, Verdict),
    /// Allows this many connections, and refuses all later ones.
    LimitNew(u16, usize),
}

#[derive(Clone, Copy, Debug)]
pub enum Verdict {
    Drop,
    Reset,
    Prohibit,
}

impl fmt::Display for Rule {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rule = match self {
            Self::DropRequests(port) => format!("tcp dport {port} ct state established drop"),
            Self::DropReplies(port) => format!("tcp sport {port} ct state established drop"),
            Self::BlockNew(port, verdict) => {
                let verdict = match verdict {
                    Verdict::Drop => "drop",
                    Verdict::Reset => "reject with tcp reset",
                    Verdict::Prohibit => "reject with icmpx admin-prohibited",
                };
                format!("tcp dport {port} ct state new {verdict}")
            }
            Self::LimitNew(port, count) => format!(
                "tcp dport {port} ct state new limit rate over 1/day burst {count} packets reject"
            ),
        };
        write!(formatter, "insert rule inet admin forward {rule}")
    }
}

/// Returns nft commands that replace the administrator's table. If `open_ports` is set, the table
/// drops new connections to all other ports.
pub fn firewall(open_ports: Option<&[u16]>) -> String {
    let new_connections = match open_ports {
        Some(ports) => format!(
            "tcp dport {{ {} }} accept",
            ports.iter().unique().join(", ")
        ),
        None => "accept".to_owned(),
    };
    // br_netfilter also passes neighbour discovery through this chain, so accept it.
    format!(
        "table inet admin; delete table inet admin
        table inet admin {{ chain forward {{
            type filter hook forward priority -5; policy drop
            ct state established,related counter accept
            icmpv6 type {{ nd-neighbor-solicit, nd-neighbor-advert }} accept
            {new_connections}
        }}; }}"
    )
}

/// Returns nft commands that replace the Services on `node`. There is a Service for each pair whose
/// connections enter the cluster at that node.
pub fn services(pairs: &[Pair], node: usize, endpoint: fn(&Pair) -> Host) -> String {
    let mut commands = String::from(
        "table inet services; delete table inet services
        table inet services {
            chain in { type nat hook prerouting priority dstnat; }
            chain out { type nat hook postrouting priority srcnat - 1; }
        }",
    );
    for pair in pairs.iter().filter(|pair| pair.client.node() == node) {
        let (family, port) = (["ip", "ip6"][pair.family], pair.port);
        let service = pair.destination(Route::Service).ip();
        let endpoint = endpoint(pair).address(pair.family);
        commands += &format!(
            "\nadd rule inet services in {family} daddr {service} tcp dport {port} dnat {family} to {endpoint}"
        );
        if pair.is_service_masqueraded {
            commands +=
                &format!("\nadd rule inet services out ct status dnat tcp dport {port} masquerade");
        }
    }
    commands
}

/// Returns a table in the nftables family `family` that drops packets marked with [`LOST_DSCP`],
/// even inside VXLAN.
pub fn loss(family: &str) -> String {
    // The offsets count bits from the UDP header, and select the inner EtherType and DSCP.
    format!(
        "table {family} loss {{ chain in {{
            type filter hook prerouting priority -300
            ip dscp {LOST_DSCP} drop
            ip6 dscp {LOST_DSCP} drop
            udp dport 8472 @th,224,16 0x0800 @th,248,8 & 0xfc == {:#x} drop
            udp dport 8472 @th,224,16 0x86dd @th,240,16 & 0x0fc0 == {:#x} drop
        }}; }}",
        LOST_DSCP << 2,
        LOST_DSCP << 6
    )
}
