//! The reasons for which packets cannot take a path of the programs.

use std::net::IpAddr;

use foreign_rules::PacketRule;
use ipnetwork::IpNetwork;
use node_api::names::DEVICES;

use crate::system::tcx::{TcxHook, program_ids};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("{0}")]
    Rule(PacketRule),
    #[error("connection tracking counts their bytes (net.netfilter.nf_conntrack_acct)")]
    Accounting,
    #[error("the connection helper {0:?} reads their packets")]
    Helper(String),
    #[error("the bridge {0} has a queueing discipline or a filter")]
    BridgeQueue(String),
    #[error("{0} has receive packet steering (RPS)")]
    Steering(String),
    #[error("the host has IPsec policies")]
    Ipsec,
    #[error("another eBPF program is attached to {0} by tcx")]
    Program(String),
    #[error("ebtables-legacy is loaded; if no rule of it concerns pods, set \"fast_path\" to true")]
    Ebtables,
    #[error("an XDP program is attached to {0}")]
    Xdp(String),
    #[error("IPVS counts their packets")]
    Ipvs,
    #[error("a rule with domainNames needs their DNS answers")]
    DomainNames,
    #[error("the guard overlay_ports reads each datagram to port {0}")]
    Guard(u16),
    #[error("the timeout policy {0:?} of nftables may apply to their conntrack entries")]
    TimeoutPolicy(String),
    #[error("\"flow_history\" records each connection")]
    FlowHistory,
    #[error("another program collects the events of connection tracking")]
    EventListener,
    #[error("an interface has a traffic shaper")]
    Shaper,
    #[error("IPVS has virtual servers")]
    VirtualServers,
    #[error("the bridge {0} is down or filters VLANs")]
    Bridge(String),
    #[error("the bridge port {0} is isolated")]
    IsolatedPort(String),
    #[error("no pod has the source check")]
    NoSourceCheck,
    #[error("the rules of the networks are not written yet")]
    NoNetworkRules,
    #[error("another program has a route to {0}")]
    Route(IpNetwork),
    #[error("the routing rule {0} may match packets between containers")]
    RoutingRule(u32),
    #[error("a connection from {0} to {1} is translated")]
    Translated(IpAddr, IpAddr),
    /// The shortcut would decapsulate packets before they reach the barrier against unencrypted
    /// traffic.
    #[error("encryption is on")]
    Encryption,
    #[error("no interface has the address of {}", DEVICES[0])]
    NoUplink,
    #[error("the uplink {name} is of the kind {kind}")]
    UnknownUplink { name: String, kind: String },
    #[error(
        "the program on {0} is missing or not the only one; it needs Linux 6.6, and a link without filters"
    )]
    Programs(String),
    #[error("the host has a multipath route")]
    Multipath,
    #[error("{0} has a queueing discipline")]
    Qdisc(String),
    #[error("{0} merges arriving segments (GRO)")]
    Gro(String),
    #[error("{0} has no checksum offloading")]
    Checksums(String),
    #[error("{0}")]
    Unreadable(String),
}

impl From<netlink::Error> for Obstacle {
    fn from(error: netlink::Error) -> Self {
        Self::Unreadable(error.to_string())
    }
}

/// The ids of the tcx programs on one of a link's hooks. A failed query counts as an obstacle.
pub fn programs(index: u32, name: &str, hook: TcxHook) -> Result<Vec<u32>, Obstacle> {
    program_ids(index, hook).map_err(|error| {
        Obstacle::Unreadable(format!("cannot list the eBPF programs of {name}: {error}"))
    })
}
