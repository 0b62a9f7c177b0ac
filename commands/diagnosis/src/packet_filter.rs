//! Packet filters of other programs that drop packets of the cluster, in the words of `doctor`, `check` and `trace`.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use foreign_rules::{FilterHook, FirstPacket, LegacyTable, Refusal, TCP};
use ipnetwork::IpNetwork;
use netlink::Handle;
use netlink::nft::{self, Family, IpFamily};
use node_api::config::Config;
use node_api::names::DEVICE;
use node_api::status::Status;
use node_host::tables::TABLE;

/// The number of peers whose routes are looked up to find the interfaces that lead to pods.
const MAX_SAMPLED_PEERS: usize = 16;

/// A base chain of another program that refuses a packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignChain {
    /// `None` for iptables-legacy.
    table_family: Option<Family>,
    /// The family of the packet, unless the table is for both.
    family: Option<IpFamily>,
    table: String,
    pub name: String,
    pub refusal: Refusal,
    is_of_ufw: bool,
}

/// The program with which an administrator changes a chain.
pub enum Filter {
    Ufw,
    Firewalld,
    Other(Program),
}

/// The program that lists a chain.
pub enum Program {
    /// The name of the variant, with the option for the table.
    Iptables(String),
    /// The chain as an argument of `nft`.
    Nftables(String),
}

/// A chain that drops or rejects a forwarded packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Obstacle {
    pub chain: String,
    pub cause: String,
    pub remedy: String,
    /// False if a rule that cannot be evaluated may accept the packet.
    pub is_certain: bool,
}

/// The chains that refuse to forward the packet.
///
/// # Errors
/// If the rules cannot be read.
pub fn obstacles(nft: &mut nft::Handle, packet: &FirstPacket) -> netlink::Result<Vec<Obstacle>> {
    let obstacle = |chain: ForeignChain| Obstacle {
        chain: chain.to_string(),
        cause: format!("{} drops or rejects forwarded packets", chain.rule()),
        remedy: "heddle doctor shows the rules that accept them".to_owned(),
        is_certain: !chain.refusal.has_exceptions,
    };
    let chains = refusing_chains(nft, FilterHook::Forward, packet)?;
    Ok(chains.into_iter().map(obstacle).collect())
}

/// The chains of other programs in nftables, and in the table `filter` of iptables-legacy, that refuse the packet.
///
/// # Errors
/// If the rules cannot be read.
pub fn refusing_chains(
    nft: &mut nft::Handle,
    hook: FilterHook,
    packet: &FirstPacket,
) -> netlink::Result<Vec<ForeignChain>> {
    let family = IpFamily::of(packet.source);
    let ufw_chain = family.choose("ufw-user-input", "ufw6-user-input");
    let mut found = Vec::new();
    for chain in foreign_rules::refusing_chains(nft, hook, packet, TABLE.name)? {
        let filter = nft::Table {
            family: chain.family,
            name: "filter",
        };
        found.push(ForeignChain {
            table_family: Some(chain.family),
            family: Some(family).filter(|_| chain.family != Family::Inet),
            is_of_ufw: chain.table == filter.name && nft.chain(filter, ufw_chain)?.is_some(),
            table: chain.table,
            name: chain.name,
            refusal: chain.refusal,
        });
    }
    if let Some(table) = LegacyTable::read(family, "filter")?
        && let Some(refusal) = table.refusal(hook, packet)
    {
        found.push(ForeignChain {
            table_family: None,
            family: Some(family),
            table: "filter".to_owned(),
            name: if hook == FilterHook::Forward {
                "FORWARD"
            } else {
                "INPUT"
            }
            .to_owned(),
            refusal,
            is_of_ufw: table.chain_length(ufw_chain).is_some(),
        });
    }
    Ok(found)
}

impl ForeignChain {
    pub fn filter(&self) -> Filter {
        if self.is_of_ufw {
            Filter::Ufw
        } else if self.table == "firewalld" {
            Filter::Firewalld
        } else {
            Filter::Other(self.program())
        }
    }

    /// Whether the packet is refused by the policy of FORWARD in the nftables variant of iptables.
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

    fn program(&self) -> Program {
        let is_built_in = ["PREROUTING", "INPUT", "FORWARD"].contains(&self.name.as_str());
        let iptables = self
            .family
            .map(|family| family.choose("iptables", "ip6tables"));
        match (iptables, self.table_family, self.table.as_str()) {
            (Some(program), None, _) => Program::Iptables(format!("{program}-legacy")),
            (Some(program), _, "filter") if is_built_in => Program::Iptables(program.to_owned()),
            (Some(program), _, table @ ("raw" | "mangle")) if is_built_in => {
                Program::Iptables(format!("{program} -t {table}"))
            }
            _ => {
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

/// The tables of iptables-legacy in which kube-proxy has its chains.
pub struct LegacyProxyTables {
    pub nat: LegacyTable,
    pub filter: Option<LegacyTable>,
}

impl LegacyProxyTables {
    /// `None` if there is no table `nat`.
    pub fn read(family: IpFamily) -> netlink::Result<Option<Self>> {
        let Some(nat) = LegacyTable::read(family, "nat")? else {
            return Ok(None);
        };
        let filter = LegacyTable::read(family, "filter")?;
        Ok(Some(Self { nat, filter }))
    }

    /// The number of rules in the chains with this name; `None` if neither table has such a chain.
    pub fn chain_length(&self, chain: &str) -> Option<usize> {
        let tables = std::iter::once(&self.nat).chain(&self.filter);
        tables
            .filter_map(|table| table.chain_length(chain))
            .reduce(|sum, length| sum + length)
    }
}

/// TCP packets from pods of other nodes to a pod of this one: one for each address family and input interface.
pub fn packets_from_peers(
    route: &mut Handle,
    config: &Config,
    status: Option<&Status>,
) -> Vec<FirstPacket> {
    let own_cidrs = status.map(|status| &status.pod_cidrs);
    let own_cidrs = own_cidrs.filter(|cidrs| !cidrs.is_empty());
    let peers = status.iter().flat_map(|status| status.peers.values());
    let remote: Vec<_> = peers
        .take(MAX_SAMPLED_PEERS)
        .flat_map(|peer| &peer.pod_cidrs)
        .collect();
    let mut packets = Vec::new();
    for own in own_cidrs.unwrap_or(&config.cluster_cidrs) {
        let packet = |source, input| FirstPacket {
            source,
            destination: first_pod(*own),
            input: Some(input),
            output: Some(config.bridge.clone()),
            protocol: TCP,
            port: None,
        };
        let sources = remote.iter().filter(|cidr| cidr.is_ipv4() == own.is_ipv4());
        let sources = sources.map(|cidr| first_pod(**cidr));
        let paths = sources.filter_map(|source| Some((interface_to(route, source)?, source)));
        let mut paths: BTreeMap<_, _> = paths.collect();
        if paths.is_empty() {
            paths.insert(DEVICE.to_owned(), own.broadcast());
        }
        packets.extend(
            paths
                .into_iter()
                .map(|(input, source)| packet(source, input)),
        );
    }
    packets
}

/// The address after that of the gateway.
pub fn first_pod(cidr: IpNetwork) -> IpAddr {
    cidr.iter().nth(2).unwrap_or(cidr.ip())
}

/// The name of the interface that the route to an address uses.
pub fn interface_to(route: &mut Handle, address: IpAddr) -> Option<String> {
    let index = route.route_to(address).ok()??.dev;
    Some(route.link_by_index(index).ok()??.name)
}

/// The sysctl that applies the rules of netfilter to bridged packets.
pub fn bridge_netfilter(dst: IpAddr) -> &'static str {
    match dst {
        IpAddr::V4(_) => "net/bridge/bridge-nf-call-iptables",
        IpAddr::V6(_) => "net/bridge/bridge-nf-call-ip6tables",
    }
}
