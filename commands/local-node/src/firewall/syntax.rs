//! Formats an [`Opening`] as text and as rules for each supported firewall.

use std::fmt;

use base::IpFamily;
use ipnetwork::IpNetwork;
use itertools::Itertools;
use node_api::names::DOCKER_CHAIN;

use super::Opening;

/// The comment that `heddle leave` uses to find our ufw rules.
pub const UFW_COMMENT: &str = "heddle";
/// The files where `ufw` stores added rules, for IPv4 and IPv6.
pub const UFW_RULES: [&str; 2] = ["/etc/ufw/user.rules", "/etc/ufw/user6.rules"];

impl Opening {
    /// The address family of the opening's packets; `None` if it is for both families.
    pub fn family(&self) -> Option<IpFamily> {
        match self {
            Self::Ports { from: None, .. } => None,
            Self::Ports {
                from: Some(range), ..
            }
            | Self::Access { to: range, .. }
            | Self::Forwarding(range) => Some(IpFamily::of(range.ip())),
        }
    }

    /// The arguments of `ufw` for each rule, as `ufw show added` prints them. Replies need no rule,
    /// because ufw accepts them by default. If `interfaces` is given, the node-to-node ports are
    /// opened only on those interfaces.
    pub fn ufw_rules(&self, interfaces: Option<&[String]>) -> Vec<String> {
        match (self, interfaces) {
            (Self::Ports { from: None, .. }, Some(names)) => {
                names.iter().map(|name| self.ufw_rule(Some(name))).collect()
            }
            _ => vec![self.ufw_rule(None)],
        }
    }

    fn ufw_rule(&self, interface: Option<&str>) -> String {
        match self {
            Self::Ports {
                protocol,
                ports,
                from,
            } => {
                let ports = ports.iter().join(",");
                let protocol = protocol.keyword();
                match (from, interface) {
                    (None, None) => format!("allow {ports}/{protocol}"),
                    (None, Some(name)) => {
                        format!("allow in on {name} to any port {ports} proto {protocol}")
                    }
                    (Some(range), _) => {
                        format!("allow from {range} to any port {ports} proto {protocol}")
                    }
                }
            }
            Self::Forwarding(range) => format!("route allow from {range}"),
            Self::Access { from: None, to } => format!("route allow to {to}"),
            Self::Access {
                from: Some(from),
                to,
            } if *from == from.ip().into() => format!("route allow from {} to {to}", from.ip()),
            Self::Access {
                from: Some(from),
                to,
            } => format!("route allow from {from} to {to}"),
        }
    }

    /// The commands that insert rules into an nftables chain, such as `inet filter input`.
    pub(super) fn nft_commands(&self, chain: &str) -> Vec<String> {
        // `header` is only used in address matches, and an opening with addresses always has a
        // family.
        let header = self
            .family()
            .map_or("", |family| family.choose("ip", "ip6"));
        let source = |from: &Option<IpNetwork>| {
            from.map(|range| format!("{header} saddr {range} "))
                .unwrap_or_default()
        };
        let matches = match self {
            Self::Ports {
                protocol,
                ports,
                from,
            } => {
                let source = source(from);
                vec![format!(
                    "{source}{} dport {{ {} }}",
                    protocol.keyword(),
                    ports.iter().join(", ")
                )]
            }
            Self::Forwarding(range) => vec![
                format!("{header} saddr {range}"),
                format!("{header} daddr {range} ct state established,related"),
            ],
            Self::Access { from, to } => vec![format!("{}{header} daddr {to}", source(from))],
        };
        matches
            .iter()
            .map(|packets| format!("nft 'insert rule {chain} {packets} accept'"))
            .collect()
    }

    /// The commands that insert rules into a chain of `program`, such as `iptables` or
    /// `ip6tables-legacy`.
    pub(super) fn iptables_commands(&self, program: &str, chain: &str) -> Vec<String> {
        let source =
            |from: &Option<IpNetwork>| from.map(|range| format!("-s {range} ")).unwrap_or_default();
        // Docker's and the daemon's rules come after this chain and must still get to decide.
        let target = if chain == DOCKER_CHAIN {
            "RETURN"
        } else {
            "ACCEPT"
        };
        let matches = match self {
            Self::Ports {
                protocol,
                ports,
                from,
            } => {
                let source = source(from);
                vec![format!(
                    "{source}-p {} -m multiport --dports {}",
                    protocol.keyword(),
                    ports.iter().join(",")
                )]
            }
            Self::Forwarding(range) if chain == DOCKER_CHAIN => vec![format!("-s {range}")],
            Self::Forwarding(range) => vec![
                format!("-s {range}"),
                format!("-d {range} -m conntrack --ctstate RELATED,ESTABLISHED"),
            ],
            // This would include the published ports, which the chain is there to close.
            Self::Access { from: None, .. } if chain == DOCKER_CHAIN => Vec::new(),
            Self::Access { from, to } => vec![format!("{}-d {to}", source(from))],
        };
        matches
            .iter()
            .map(|packets| format!("{program} -I {chain} {packets} -j {target}"))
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
            Self::Access { from: None, to } => write!(f, "connections to {to}"),
            Self::Access {
                from: Some(from),
                to,
            } => write!(f, "connections from {from} to {to}"),
        }
    }
}
