//! Packet filters of other programs that drop forwarded packets of pods, in the words of `doctor`, `check` and `trace`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use foreign_rules::{FilterHook, FirstPacket, LegacyTable, Refusal, RefusingChain, TCP};
use ipnetwork::IpNetwork;
use netlink::Handle;
use netlink::nft::{self, Family, IpFamily};
use node_api::config::Config;
use node_api::names::DEVICE;
use node_api::status::Status;
use node_host::tables::TABLE;

/// The number of peers whose routes are looked up to find the interfaces that lead to pods.
const MAX_SAMPLED_PEERS: usize = 16;

/// A chain that drops or rejects a forwarded packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Obstacle {
    pub chain: String,
    pub cause: String,
    pub remedy: String,
    /// False if a rule that cannot be evaluated may accept the packet.
    pub is_certain: bool,
}

/// The chains of nftables and iptables-legacy that refuse to forward the packet.
pub fn obstacles(nft: &mut nft::Handle, config: &Config, packet: &FirstPacket) -> Vec<Obstacle> {
    let family = IpFamily::of(packet.source);
    let program = family.choose("iptables", "ip6tables");
    let chains = refusing_chains(nft, FilterHook::Forward, packet);
    let chains = chains.iter().map(|chain| {
        if chain.family == Family::Inet || (&*chain.table, &*chain.name) != ("filter", "FORWARD") {
            return nftables_obstacle(chain);
        }
        let remedy = if config.forward_rules {
            "heddle status: a running daemon appends rules for the pod CIDRs within a second".into()
        } else {
            format!("set \"forward_rules\" to true, or {program} -P FORWARD ACCEPT")
        };
        iptables_obstacle(program, &chain.refusal, remedy)
    });
    let mut found: Vec<_> = chains.collect();

    let legacy = format!("{program}-legacy");
    let table = LegacyTable::read(family, "filter");
    match table.map(|table| table?.refusal(FilterHook::Forward, packet)) {
        Ok(refusal) => found.extend(refusal.map(|refusal| {
            let mut cidrs = config.cluster_cidrs.iter();
            let cidr = cidrs.find(|cidr| cidr.is_ipv4() == packet.source.is_ipv4());
            let cidr = cidr.map_or_else(|| "CIDR".to_owned(), ToString::to_string);
            let rules =
                ["s", "d"].map(|end| format!("{legacy} -A FORWARD -{end} {cidr} -j ACCEPT"));
            iptables_obstacle(&legacy, &refusal, rules.join("; "))
        })),
        Err(error) => found.push(Obstacle {
            chain: format!("{legacy} chain FORWARD"),
            cause: error.to_string(),
            remedy: format!("{legacy} -S FORWARD"),
            is_certain: false,
        }),
    }
    found
}

/// The chains in the nftables tables of other programs that refuse the packet; none if the ruleset cannot be read.
pub fn refusing_chains(
    nft: &mut nft::Handle,
    hook: FilterHook,
    packet: &FirstPacket,
) -> Vec<RefusingChain> {
    foreign_rules::refusing_chains(nft, hook, packet, TABLE.name).unwrap_or_default()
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

fn iptables_obstacle(program: &str, refusal: &Refusal, policy_remedy: String) -> Obstacle {
    let (cause, remedy) = match &refusal.rule_in {
        Some(chain) => (
            format!("a rule in {chain} drops or rejects packets of pods"),
            format!(
                "{program} -S {chain}; accept packets from and to the pod CIDRs before that rule"
            ),
        ),
        None => (
            "it drops or rejects packets that no rule accepts".to_owned(),
            policy_remedy,
        ),
    };
    Obstacle {
        chain: format!("{program} chain FORWARD"),
        cause,
        remedy,
        is_certain: !refusal.has_exceptions,
    }
}

fn nftables_obstacle(chain: &RefusingChain) -> Obstacle {
    let name = nft_name(chain);
    Obstacle {
        chain: format!("nftables chain {name}"),
        cause: "it drops or rejects forwarded packets".to_owned(),
        remedy: format!("nft list chain {name}; accept packets from and to the pod CIDRs there"),
        is_certain: !chain.refusal.has_exceptions,
    }
}

/// The chain as an argument of `nft list chain`.
pub fn nft_name(chain: &RefusingChain) -> String {
    let family = match chain.family {
        Family::Ipv4 => "ip",
        Family::Ipv6 => "ip6",
        Family::Inet => "inet",
        Family::Bridge => "bridge",
    };
    format!("{family} {} {}", chain.table, chain.name)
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
fn first_pod(cidr: IpNetwork) -> IpAddr {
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
