//! An [`Opening`] in words, and as the rules of each firewall.

use std::fmt;

use base::IpFamily;
use itertools::Itertools;

use super::Opening;

/// The comment by which `heddle leave` finds our rules in ufw.
pub const UFW_COMMENT: &str = "heddle";
/// The priority by which `heddle leave` finds our rich rules in firewalld. A positive priority lets the administrator's
/// rules of the zone come first.
pub const FIREWALLD_PRIORITY: &str = "priority=\"176\"";
/// The zone of firewalld that accepts and forwards all packets of its sources. A zone of our own would need a reload, which discards the
/// administrator's runtime settings.
pub const FIREWALLD_TRUSTED_ZONE: &str = "trusted";

impl Opening {
    /// The address family of the opening's packets; `None` if it is for both families.
    pub fn family(&self) -> Option<IpFamily> {
        match self {
            Self::Ports { from: None, .. } => None,
            Self::Ports {
                from: Some(range), ..
            }
            | Self::Forwarding(range) => Some(IpFamily::of(range.ip())),
        }
    }

    /// The arguments of `ufw` for each rule, as `ufw show added` prints them.
    pub fn ufw_rules(&self) -> Vec<String> {
        match self {
            Self::Ports {
                protocol,
                ports,
                from,
            } => {
                let ports = ports.iter().join(",");
                let protocol = protocol.keyword();
                let rule = match from {
                    None => format!("allow {ports}/{protocol}"),
                    Some(range) => {
                        format!("allow from {range} to any port {ports} proto {protocol}")
                    }
                };
                vec![rule]
            }
            Self::Forwarding(range) => vec![
                format!("route allow from {range}"),
                format!("route allow to {range}"),
            ],
        }
    }

    /// The rich rules for the uplink's zone of firewalld. The ranges of the cluster need none: they are sources of the trusted zone.
    pub fn firewalld_rules(&self) -> Vec<String> {
        let Self::Ports {
            protocol,
            ports,
            from: None,
        } = self
        else {
            return Vec::new();
        };
        let protocol = protocol.keyword();
        let rule = |port| {
            format!("rule {FIREWALLD_PRIORITY} port port=\"{port}\" protocol=\"{protocol}\" accept")
        };
        ports.iter().map(rule).collect()
    }

    /// The commands of firewalld for the default zone, without `--permanent`.
    pub(super) fn firewalld_commands(&self) -> Vec<String> {
        match self {
            Self::Ports {
                protocol,
                ports,
                from: None,
            } => {
                let mut options = ports
                    .iter()
                    .map(|port| format!("--add-port={port}/{}", protocol.keyword()));
                vec![format!("firewall-cmd {}", options.join(" "))]
            }
            Self::Ports {
                from: Some(range), ..
            }
            | Self::Forwarding(range) => {
                vec![format!(
                    "firewall-cmd --zone={FIREWALLD_TRUSTED_ZONE} --add-source={range}"
                )]
            }
        }
    }

    /// The commands that insert rules into an nftables chain, such as `inet filter input`.
    pub(super) fn nft_commands(&self, chain: &str) -> Vec<String> {
        // The header is named only in matches on addresses, and an opening with addresses has a family.
        let header = self
            .family()
            .map_or("", |family| family.choose("ip", "ip6"));
        let matches = match self {
            Self::Ports {
                protocol,
                ports,
                from,
            } => {
                let source = from
                    .map(|range| format!("{header} saddr {range} "))
                    .unwrap_or_default();
                vec![format!(
                    "{source}{} dport {{ {} }}",
                    protocol.keyword(),
                    ports.iter().join(", ")
                )]
            }
            Self::Forwarding(range) => vec![
                format!("{header} saddr {range}"),
                format!("{header} daddr {range}"),
            ],
        };
        matches
            .iter()
            .map(|packets| format!("nft 'insert rule {chain} {packets} accept'"))
            .collect()
    }

    /// The commands that insert rules into a chain of `program`, such as `iptables` or `ip6tables-legacy`.
    pub(super) fn iptables_commands(&self, program: &str, chain: &str) -> Vec<String> {
        let matches = match self {
            Self::Ports {
                protocol,
                ports,
                from,
            } => {
                let source = from.map(|range| format!("-s {range} ")).unwrap_or_default();
                vec![format!(
                    "{source}-p {} -m multiport --dports {}",
                    protocol.keyword(),
                    ports.iter().join(",")
                )]
            }
            Self::Forwarding(range) => vec![format!("-s {range}"), format!("-d {range}")],
        };
        matches
            .iter()
            .map(|packets| format!("{program} -I {chain} {packets} -j ACCEPT"))
            .collect()
    }
}

impl fmt::Display for Opening {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Self::Ports {
                protocol,
                ports,
                from,
            } => {
                let noun = if ports.len() == 1 { "port" } else { "ports" };
                write!(f, "{} {noun} {}", protocol.name(), ports.iter().join(", "))?;
                if let Some(range) = from {
                    write!(f, " from {range}")?;
                }
                Ok(())
            }
            Self::Forwarding(range) => write!(f, "forwarding from and to {range}"),
        }
    }
}
