//! Finds other programs' firewall rules that drop cluster traffic, and describes them for `doctor`,
//! `check` and `trace`.
//!
//! [`refusing_chains`] uses the `foreign_rules` crate to evaluate nftables and iptables-legacy for
//! a connection's first packet. Each result is a [`ForeignChain`], which knows the tool that an
//! administrator would use to change it.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use foreign_rules::{ChainRefusal, FilterHook, FirstPacket, LegacyTable, TCP};
use ipnetwork::IpNetwork;
use netlink::Handle;
use netlink::nft::{self, Family, IpFamily};
use node_api::config::Config;
use node_api::names::{DEVICE, DOCKER_CHAIN};
use node_api::status::Status;
use node_host::tables::TABLE;

/// The number of peers whose routes are looked up to find the interfaces that lead to pods.
const MAX_SAMPLED_PEERS: usize = 16;

/// The remedy for a chain that refuses forwarded packets.
pub const FORWARD_REMEDY: &str = "heddle doctor shows the rules that accept them";

/// Another program's base chain that refuses a packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignChain {
    /// The family of the nftables table; `None` for iptables-legacy.
    table_family: Option<Family>,
    /// The family of the packet; `None` if the table is for both families (`inet`).
    family: Option<IpFamily>,
    table: String,
    pub name: String,
    pub refusal: ChainRefusal,
    /// Whether ufw manages the table.
    is_of_ufw: bool,
}

/// The tool that an administrator uses to change a chain.
#[derive(Debug)]
pub enum Filter {
    Ufw,
    Firewalld,
    Other(Program),
}

/// The program that lists a chain.
#[derive(Debug)]
pub enum Program {
    /// An iptables variant, including the table option if needed, such as `ip6tables-legacy` or
    /// `iptables -t raw`.
    Iptables(String),
    /// `nft`, with the arguments that name the chain, such as `inet filter input`.
    Nftables(String),
}

/// Finds other programs' chains that refuse the packet, both in nftables and in the iptables-legacy
/// `filter` table.
pub fn refusing_chains(
    nft: &mut nft::Handle,
    hook: FilterHook,
    packet: &FirstPacket,
) -> netlink::Result<Vec<ForeignChain>> {
    let family = IpFamily::of(packet.source);
    let mut found = Vec::new();
    // The last argument excludes Heddle's own tables, whose names all start with `TABLE.name`.
    for chain in foreign_rules::refusing_chains(nft, hook, packet, TABLE.name)? {
        let filter = nft::Table {
            family: chain.family,
            name: "filter",
        };
        let is_of_ufw =
            chain.table == filter.name && nft.chain(filter, ufw_chain(family))?.is_some();
        found.push(ForeignChain {
            table_family: Some(chain.family),
            family: (chain.family != Family::Inet).then_some(family),
            table: chain.table,
            name: chain.name,
            refusal: chain.refusal,
            is_of_ufw,
        });
    }
    found.extend(refusing_legacy_chain(hook, packet)?);
    Ok(found)
}

/// The chain in the iptables-legacy `filter` table that refuses the packet, if any.
fn refusing_legacy_chain(
    hook: FilterHook,
    packet: &FirstPacket,
) -> netlink::Result<Option<ForeignChain>> {
    let family = IpFamily::of(packet.source);
    let Some(table) = LegacyTable::read(family, "filter")? else {
        return Ok(None);
    };
    let Some(refusal) = table.refusal(hook, packet) else {
        return Ok(None);
    };
    // The `filter` table has no prerouting chain, so any other refusal comes from INPUT.
    let name = if hook == FilterHook::Forward {
        "FORWARD"
    } else {
        "INPUT"
    };
    Ok(Some(ForeignChain {
        table_family: None,
        family: Some(family),
        table: "filter".to_owned(),
        name: name.to_owned(),
        refusal,
        is_of_ufw: table.chain_length(ufw_chain(family)).is_some(),
    }))
}

/// The chain whose presence shows that ufw manages a `filter` table.
fn ufw_chain(family: IpFamily) -> &'static str {
    family.choose("ufw-user-input", "ufw6-user-input")
}

impl ForeignChain {
    /// The tool that an administrator uses to change this chain.
    pub fn filter(&self) -> Filter {
        if self.is_of_ufw && self.place_of_exception() != DOCKER_CHAIN {
            Filter::Ufw
        } else if self.table == "firewalld" {
            Filter::Firewalld
        } else {
            Filter::Other(self.program())
        }
    }

    /// The chain in which to add a rule that lets the packet pass. Docker keeps its own chain first
    /// in FORWARD, so a refusal there has to be fixed there.
    pub fn place_of_exception(&self) -> &str {
        match &self.refusal.rule {
            Some(rule) if rule.chain == DOCKER_CHAIN => DOCKER_CHAIN,
            _ => &self.name,
        }
    }

    /// Whether the packet is refused by the FORWARD policy of iptables-nft, rather than by a rule.
    pub fn is_forward_policy(&self) -> bool {
        let is_iptables = matches!(self.table_family, Some(Family::Ipv4 | Family::Ipv6));
        is_iptables
            && self.table == "filter"
            && self.name == "FORWARD"
            && self.refusal.rule.is_none()
    }

    /// The refusing rule, as the subject of a sentence.
    pub fn rule(&self) -> String {
        match &self.refusal.rule {
            None => format!("the policy of {}", self.name.escape_debug()),
            Some(rule) => format!("rule {} in {}", rule.number, rule.chain.escape_debug()),
        }
    }

    /// A message that names the rule or policy with which this chain refuses forwarded packets.
    pub fn forward_cause(&self) -> String {
        format!("{} drops or rejects forwarded packets", self.rule())
    }

    /// The program that lists this chain: an iptables variant if iptables could have created the
    /// chain, and otherwise `nft`.
    fn program(&self) -> Program {
        if let Some(family) = self.family {
            let iptables = family.choose("iptables", "ip6tables");
            if self.table_family.is_none() {
                return Program::Iptables(format!("{iptables}-legacy"));
            }
            let is_built_in = ["PREROUTING", "INPUT", "FORWARD"].contains(&self.name.as_str());
            if is_built_in && self.table == "filter" {
                return Program::Iptables(iptables.to_owned());
            }
            if is_built_in && matches!(self.table.as_str(), "raw" | "mangle") {
                return Program::Iptables(format!("{iptables} -t {}", self.table));
            }
        }
        let family = self
            .family
            .map_or("inet", |family| family.choose("ip", "ip6"));
        Program::Nftables(format!(
            "{family} {} {}",
            self.table.escape_debug(),
            self.name.escape_debug()
        ))
    }
}

impl fmt::Display for ForeignChain {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self.program() {
            Program::Iptables(program) => write!(f, "{program} chain {}", self.name),
            Program::Nftables(chain) => write!(f, "nftables chain {chain}"),
        }
    }
}

/// Builds sample TCP packets from remote pods to a local pod, one per local pod CIDR and input
/// interface. If the pod CIDRs are unknown, the cluster CIDRs are used instead.
pub fn packets_from_peers(
    route: &mut Handle,
    config: &Config,
    status: Option<&Status>,
) -> Vec<FirstPacket> {
    let own_cidrs = match status {
        Some(status) if !status.pod_cidrs.is_empty() => &status.pod_cidrs,
        _ => &config.cluster_cidrs,
    };
    let peer_cidrs: Vec<_> = status
        .iter()
        .flat_map(|status| status.peers.values())
        .take(MAX_SAMPLED_PEERS)
        .flat_map(|peer| &peer.pod_cidrs)
        .collect();
    let mut packets = Vec::new();
    for own in own_cidrs {
        // A peer's packets arrive on the interface through which this node reaches the peer.
        let mut source_by_input = BTreeMap::new();
        for cidr in peer_cidrs
            .iter()
            .filter(|cidr| cidr.is_ipv4() == own.is_ipv4())
        {
            let source = first_pod(**cidr);
            if let Some(input) = interface_to(route, source) {
                source_by_input.insert(input, source);
            }
        }
        // Without a route to a peer, assume the VXLAN device, and any other address of the cluster
        // as the source.
        if source_by_input.is_empty() {
            source_by_input.insert(DEVICE.to_owned(), own.broadcast());
        }
        for (input, source) in source_by_input {
            packets.push(FirstPacket {
                source,
                destination: first_pod(*own),
                input: Some(input),
                output: Some(config.bridge.clone()),
                protocol: TCP,
                port: None,
            });
        }
    }
    packets
}

/// The first address in `cidr` that a pod can get, which follows the network address and the
/// gateway. Falls back to the CIDR's own address if the range is too small.
pub(crate) fn first_pod(cidr: IpNetwork) -> IpAddr {
    cidr.iter().nth(2).unwrap_or(cidr.ip())
}

/// The name of the interface that the route to `address` uses. Returns `None` if there is no route
/// or the lookup fails. In both cases, callers evaluate the rules for an unknown or default
/// interface.
pub fn interface_to(route: &mut Handle, address: IpAddr) -> Option<String> {
    let found = route.route_to(address).ok().flatten()?;
    let link = route.link_by_index(found.dev).ok().flatten()?;
    Some(link.name)
}
