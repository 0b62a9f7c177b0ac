//! The nftables table `inet heddle`: masquerading of packets that leave the cluster, source validation, a limit for the connections of
//! each pod, a rate limit for the status port, and a packet mark for connections that the fast path may forward.
//!
//! Source validation: pods cannot send packets to the VXLAN, WireGuard and gossip ports, because this node would masquerade them as its
//! own. VXLAN packets are accepted from peers only, on the interface that leads to the peer. Packets with the address of a pod are
//! accepted on the uplink only if the route to that pod uses it.

mod fast_path;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use ipnetwork::IpNetwork;
use itertools::Itertools;
use netlink::nft::{Chain, DynamicSet, Element, Expr, Handle, Hook, Set, Transaction, Type};
use sha2::{Digest, Sha256};

use crate::config::{Config, Encryption, FastPath, MembershipKind};
use crate::model::Node;
use crate::model::names::{DEVICE, DIRECT_TEST_MAGIC, TABLE, TUNNEL};
use crate::reconcile::underlay::Underlay;

const PEERS_V4: &str = "peers4";
const PEERS_V6: &str = "peers6";
const SOURCE_NAT: &str = "source-nat";
const SOURCE_CHECK: &str = "source-check";
const FROM_PODS: &str = "from-pods";
/// Packets of pods to the ports that the daemon uses, of any protocol.
const POD_PORTS: &str = "pod-ports";
const FROM_UPLINK: &str = "from-uplink";
const VXLAN_PEERS: &str = "vxlan-peers";
/// Packets on the uplink with the address of a pod to which the route does not use it.
const FORGED: &str = "forged";
/// All rules for packets of this host are in one chain, because the kernel enters it with every VXLAN packet.
const OUTPUT: &str = "output";
/// The kernel evaluates a NAT chain only for the first packet of a connection. This one is for connections to this host.
const LOCAL_CONNECTIONS: &str = "local-connections";
/// The connections of each pod, by address family.
const CONNECTIONS: [(&str, Type); 2] = [
    ("connections4", Type::Ipv4Address),
    ("connections6", Type::Ipv6Address),
];
/// The pods that have reached the limit in the last minutes.
pub const LIMITED: [(&str, Type); 2] = [
    ("limited4", Type::Ipv4Address),
    ("limited6", Type::Ipv6Address),
];
const LIMITED_TIMEOUT: Duration = Duration::from_secs(300);
/// The maximum number of elements in these sets: a node has fewer pods.
const MAX_PODS: u32 = 65_536;
/// Connections per second to the status port by processes on this host that do not run as root. Above it, they could keep
/// kubelet's probes from being answered.
const MAX_STATUS_RATE: u64 = 50;
const MAX_STATUS_BURST: u32 = 100;

/// The desired content of the table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Firewall {
    /// The pod CIDRs whose packets are masqueraded.
    sources: Vec<IpNetwork>,
    /// Destinations to which packets are not masqueraded.
    exclude: Vec<IpNetwork>,
    /// The ranges of pod addresses in the whole cluster.
    cluster_cidrs: Vec<IpNetwork>,
    /// The UDP port of VXLAN packets on the underlay.
    vxlan_port: u16,
    /// The UDP port that the VXLAN devices open. If it differs, the packets are changed.
    local_vxlan_port: u16,
    vni: u32,
    /// `None` if the membership source is not gossip.
    gossip_port: Option<u16>,
    /// Empty if encryption is off.
    wireguard_ports: Vec<u16>,
    /// The bridge of the pods.
    bridge: String,
    uplink: String,
    uplink_index: u32,
    probe_port: u16,
    /// The port of the status API; `None` if there is none.
    status_port: Option<u16>,
    has_fast_path: bool,
    /// Whether some peers send encrypted packets, and others unencrypted ones.
    is_encryption_optional: bool,
    /// The maximum number of connections of a pod.
    connection_limit: Option<u32>,
    /// The rules as [`ObservedFirewall`] has them.
    rules: Vec<RuleId>,
    peers: BTreeSet<IpAddr>,
}

/// The content of the table in the kernel.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObservedFirewall {
    rules: Vec<RuleId>,
    peers: BTreeSet<IpAddr>,
}

/// A rule is identified by its chain and its comment. The comment contains a hash of all rules, so that rules of another
/// configuration or version are replaced.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RuleId {
    chain: String,
    comment: String,
}

impl ObservedFirewall {
    /// The addresses from which VXLAN packets are accepted.
    pub fn peers(&self) -> impl Iterator<Item = &IpAddr> {
        self.peers.iter()
    }
}

impl Firewall {
    /// The table without peers.
    pub fn new(own: &Node, underlay: &Underlay, config: &Config) -> Self {
        let multicast = ["224.0.0.0/4", "ff00::/8"].map(str::parse::<IpNetwork>);
        let exclude = config.cluster_cidrs.iter();
        let exclude = exclude.chain(&config.masquerade_exclude).copied();
        let mut firewall = Self {
            sources: match config.masquerade {
                true => own.pod_cidrs.clone(),
                false => Vec::new(),
            },
            exclude: exclude.chain(multicast.into_iter().flatten()).collect(),
            cluster_cidrs: config.cluster_cidrs.clone(),
            vxlan_port: config.vxlan_port,
            local_vxlan_port: underlay.vxlan_port,
            vni: config.vni,
            gossip_port: (config.membership == MembershipKind::Gossip)
                .then_some(config.gossip_port),
            wireguard_ports: config.wireguard_ports(),
            bridge: config.bridge.clone(),
            uplink: underlay.name.clone(),
            uplink_index: underlay.index,
            probe_port: config.probe_port,
            status_port: config.http.map(|address| address.port()),
            has_fast_path: config.fast_path != FastPath::Off,
            is_encryption_optional: config.encryption == Encryption::Preferred,
            connection_limit: Some(config.max_connections_per_pod).filter(|limit| *limit > 0),
            rules: Vec::new(),
            peers: BTreeSet::new(),
        };
        firewall.rules = firewall.rule_ids();
        firewall
    }

    /// Leaves out the limits for connections and for the status port.
    pub fn omit_limits(&mut self) {
        (self.status_port, self.connection_limit) = (None, None);
        self.rules = self.rule_ids();
    }

    fn rule_ids(&self) -> Vec<RuleId> {
        let rules = self.rules();
        let comment = comment(&rules);
        let ids = rules.iter().map(|(chain, _)| RuleId {
            chain: (*chain).to_owned(),
            comment: comment.clone(),
        });
        ids.sorted().collect()
    }

    /// Accepts VXLAN packets from these addresses.
    pub fn accept<'a>(&mut self, endpoints: impl IntoIterator<Item = &'a IpAddr>) {
        self.peers.extend(endpoints);
    }

    /// No longer accepts VXLAN packets from these addresses.
    pub fn remove(&mut self, endpoints: &[IpAddr]) {
        for endpoint in endpoints {
            self.peers.remove(endpoint);
        }
    }

    /// Whether VXLAN packets from this address are accepted.
    pub fn accepts(&self, endpoint: &IpAddr) -> bool {
        self.peers.contains(endpoint)
    }

    /// Fills the transaction that adds those of the addresses that are accepted, and deletes the others. Returns false if there are none.
    pub fn change_peers<'a>(
        &self,
        addresses: impl Iterator<Item = &'a IpAddr>,
        transaction: &mut Transaction,
    ) -> bool {
        let (added, removed): (Vec<_>, Vec<_>) =
            addresses.copied().partition(|ip| self.accepts(ip));
        for (set, elements) in elements(&removed) {
            transaction.delete_elements(set, &elements);
        }
        for (set, elements) in elements(&added) {
            transaction.add_elements(set, &elements);
        }
        !removed.is_empty() || !added.is_empty()
    }

    /// Fills the transaction that replaces `observed` by this content. Returns false if there is no difference. The
    /// transaction is atomic, so the rules always apply.
    pub fn diff(&self, observed: &ObservedFirewall, transaction: &mut Transaction) -> bool {
        if self.rules == observed.rules {
            return self.change_peers(
                self.peers.symmetric_difference(&observed.peers),
                transaction,
            );
        }
        // nftables cannot delete a table that may be missing, hence the first `add`.
        transaction.add_table();
        transaction.delete_table();
        transaction.add_table();
        for (name, key) in [(PEERS_V4, Type::Ipv4Address), (PEERS_V6, Type::Ipv6Address)] {
            transaction.add_set(&Set {
                name,
                key,
                verdicts: false,
            });
        }
        let rules = self.rules();
        if self.connection_limit.is_some() {
            let timeouts = [(CONNECTIONS, None), (LIMITED, Some(LIMITED_TIMEOUT))];
            for (sets, timeout) in timeouts {
                for (name, key) in sets {
                    transaction.add_dynamic_set(&DynamicSet {
                        name,
                        key,
                        size: MAX_PODS,
                        timeout,
                    });
                }
            }
        }
        let chains = [
            (SOURCE_NAT, Some(Hook::SNAT_POSTROUTING)),
            (LOCAL_CONNECTIONS, Some(Hook::SNAT_INPUT)),
            (POD_PORTS, None),
            (FROM_PODS, None),
            (FORGED, None),
            (FROM_UPLINK, None),
            (VXLAN_PEERS, None),
            (SOURCE_CHECK, Some(Hook::RAW_PREROUTING)),
            (OUTPUT, Some(Hook::RAW_OUTPUT)),
        ];
        let chains = chains.into_iter().chain(fast_path::CHAINS);
        // A NAT chain enables connection tracking for all packets, so it is created only if it has rules.
        let has_rules = |name: &str| rules.iter().any(|(chain, _)| *chain == name);
        for (name, hook) in chains.filter(|(name, _)| has_rules(name)) {
            transaction.add_chain(&Chain { name, hook });
        }
        let peers: Vec<IpAddr> = self.peers.iter().copied().collect();
        for (set, elements) in elements(&peers) {
            transaction.add_elements(set, &elements);
        }
        let comment = comment(&rules);
        for (chain, rule) in rules {
            transaction.add_rule(chain, rule, Some(&comment));
        }
        true
    }

    /// All rules with their chains, in order.
    fn rules(&self) -> Vec<(&'static str, Expr)> {
        let mut rules: Vec<(&str, Expr)> = Vec::new();
        if !self.sources.is_empty() {
            for chain in [SOURCE_NAT, LOCAL_CONNECTIONS] {
                rules.extend(self.connection_limits().map(|rule| (chain, rule)));
            }
            let excluded = self.exclude.iter();
            let excluded = excluded
                .map(|network| Expr::destination(*network, true).then(Expr::return_from_chain()));
            let masqueraded = self.sources.iter();
            let masqueraded =
                masqueraded.map(|network| Expr::source(*network, true).then(Expr::masquerade()));
            let test = self.direct_test().then(Expr::return_from_chain());
            let excluded = std::iter::once(test).chain(excluded);
            let all = self.masqueraded_hosts().chain(excluded).chain(masqueraded);
            rules.extend(all.map(|rule| (SOURCE_NAT, rule)));
        }
        rules.extend(self.source_checks());
        let sent = match self.local_vxlan_port == self.vxlan_port {
            true => self.untracked_port().then(Expr::notrack()),
            false => {
                let port = Expr::set_udp_destination_port(self.vxlan_port);
                self.local_vxlan().then(Expr::notrack()).then(port)
            }
        };
        rules.push((OUTPUT, sent.then(Expr::accept())));
        rules.extend(self.status_port.map(|port| {
            let flood = Expr::new_tcp_connection(port)
                .then(Expr::sender_is_not_root())
                .then(Expr::over_rate(MAX_STATUS_RATE, MAX_STATUS_BURST));
            (OUTPUT, flood.then(Expr::drop_packet()))
        }));
        rules.extend(self.fast_path_rules());
        rules
    }

    /// Drops new connections of pods that have too many.
    fn connection_limits(&self) -> impl Iterator<Item = Expr> {
        let limits = self.connection_limit.into_iter();
        limits.flat_map(|limit| {
            self.sources.iter().map(move |pods| {
                let family = usize::from(pods.is_ipv6());
                let ((connections, _), (limited, _)) = (CONNECTIONS[family], LIMITED[family]);
                // The node itself has addresses of the range, for example for kubelet's probes.
                Expr::source(*pods, true)
                    .then(Expr::source_is_local(false))
                    .then(Expr::over_connections(connections, pods.is_ipv4(), limit))
                    .then(Expr::record_source(limited, pods.is_ipv4()))
                    .then(Expr::drop_packet())
            })
        })
    }

    /// Packets of processes on this host with the address of the uplink to pods of other nodes. A strict reverse path filter would
    /// drop them there, because they arrive through VXLAN. WireGuard accepts only addresses of the peer's pod CIDRs.
    fn masqueraded_hosts(&self) -> impl Iterator<Item = Expr> {
        let devices = [DEVICE, TUNNEL].into_iter();
        devices
            .cartesian_product([true, false])
            .filter_map(|(device, is_ipv4)| {
                let outside = self.outside_of_cluster(is_ipv4, |cidr| Expr::source(cidr, false))?;
                let hosts =
                    Expr::output_interface_prefix(device, true).then(Expr::source_is_local(true));
                Some(hosts.then(outside).then(Expr::masquerade()))
            })
    }

    /// An expression for each cluster CIDR of a family. `None` if there is none.
    fn outside_of_cluster(
        &self,
        is_ipv4: bool,
        is_outside: impl Fn(IpNetwork) -> Expr,
    ) -> Option<Expr> {
        let cidrs = self.cluster_cidrs.iter();
        cidrs
            .filter(|cidr| cidr.is_ipv4() == is_ipv4)
            .map(|cidr| is_outside(*cidr))
            .reduce(Expr::then)
    }

    /// Packets of this overlay.
    fn vxlan(&self) -> Expr {
        Expr::vxlan(self.vxlan_port, self.vni)
    }

    /// Packets of any overlay, without a comparison of the VNI. Connection tracking is useless for them: the ports of both directions differ.
    fn untracked_port(&self) -> Expr {
        Expr::udp_destination_port(self.vxlan_port)
    }

    /// The same as a VXLAN device sends and receives them.
    fn local_vxlan(&self) -> Expr {
        Expr::vxlan(self.local_vxlan_port, self.vni)
    }

    /// The tests of direct paths, which have addresses of VXLAN devices but do not use the route to them.
    fn direct_test(&self) -> Expr {
        Expr::udp_payload(self.probe_port, *DIRECT_TEST_MAGIC)
    }

    /// The rules for source validation. Their number depends on neither peers nor pods. Most packets of pods are accepted after a comparison
    /// of the interface and the port, and VXLAN packets of peers by one rule.
    fn source_checks(&self) -> Vec<(&'static str, Expr)> {
        let drop = |rule: Expr| rule.then(Expr::drop_packet());
        let accept = |rule: Expr| rule.then(Expr::accept());
        let from = |interface: &str| Expr::input_interface(interface, true);
        let mut rules = vec![(SOURCE_CHECK, from(&self.bridge).then(Expr::goto(FROM_PODS)))];
        if self.local_vxlan_port == self.vxlan_port {
            let port = self.untracked_port();
            let peers = port.then(Expr::source_v4_in_set(PEERS_V4));
            let uplink = Expr::input_interface_index(self.uplink_index);
            let received = uplink.then(peers).then(Expr::notrack());
            rules.push((SOURCE_CHECK, accept(received)));
        }
        rules.extend([
            (
                SOURCE_CHECK,
                accept(Expr::input_interface_prefix(DEVICE, true)),
            ),
            (
                SOURCE_CHECK,
                accept(Expr::input_interface_prefix(TUNNEL, true)),
            ),
            (
                SOURCE_CHECK,
                from(&self.uplink).then(Expr::jump(FROM_UPLINK)),
            ),
            // From other interfaces, for example those of containers that another program has connected.
            (
                SOURCE_CHECK,
                drop(self.vxlan().then(Expr::return_route_missing())),
            ),
            (SOURCE_CHECK, self.vxlan().then(Expr::jump(VXLAN_PEERS))),
        ]);
        // This node may masquerade these packets, and its peers would accept them.
        for port in [self.vxlan_port, self.probe_port] {
            rules.extend(
                [
                    Expr::destination_v4_in_set(PEERS_V4),
                    Expr::destination_v6_in_set(PEERS_V6),
                ]
                .map(|peer| {
                    (
                        SOURCE_CHECK,
                        drop(Expr::udp_destination_port(port).then(peer)),
                    )
                }),
            );
        }

        let ports = [Some(self.vxlan_port), self.gossip_port];
        let ports = ports.into_iter().flatten();
        let ports = ports.chain(self.wireguard_ports.iter().copied());
        let checked = ports.clone().chain([self.probe_port]);
        rules.extend(checked.map(|port| {
            let packet = Expr::destination_port(port);
            (FROM_PODS, packet.then(Expr::jump(POD_PORTS)))
        }));
        rules.extend(ports.map(|port| (POD_PORTS, drop(Expr::udp_destination_port(port)))));
        // `heddle check` sends probes from a pod to the VXLAN devices of peers, whose addresses are in the cluster CIDRs. All
        // other destinations would see this node as the source, and respond to its path queries.
        rules.extend([true, false].into_iter().filter_map(|is_ipv4| {
            let outside =
                self.outside_of_cluster(is_ipv4, |cidr| Expr::destination(cidr, false))?;
            let probe = Expr::udp_destination_port(self.probe_port);
            Some((POD_PORTS, drop(probe.then(outside))))
        }));

        rules.push((FROM_UPLINK, self.vxlan().then(Expr::jump(VXLAN_PEERS))));
        rules.extend(self.cluster_cidrs.iter().map(|cidr| {
            let forged = Expr::source(*cidr, true).then(Expr::return_route_missing());
            (FROM_UPLINK, forged.then(Expr::jump(FORGED)))
        }));
        rules.push((FROM_UPLINK, Expr::accept()));
        let test = self.direct_test().then(Expr::destination_is_local());
        rules.push((FORGED, accept(test)));
        if self.is_encryption_optional {
            // A peer in the same layer 2 segment sends unencrypted packets until it has completed a handshake too.
            rules.push((FORGED, accept(Expr::return_route_uses_prefix(TUNNEL))));
        }
        rules.push((FORGED, Expr::drop_packet()));

        let peers = || {
            [
                Expr::source_v4_in_set(PEERS_V4),
                Expr::source_v6_in_set(PEERS_V6),
            ]
            .map(|peer| peer.then(Expr::notrack()))
        };
        if self.local_vxlan_port != self.vxlan_port {
            rules.extend(peers().map(|peer| {
                let port = Expr::set_udp_destination_port(self.local_vxlan_port);
                let received = peer.then(Expr::destination_is_local()).then(port);
                (VXLAN_PEERS, accept(received))
            }));
            // These packets would bypass the rules for the port on the underlay.
            let other = self.local_vxlan().then(Expr::destination_is_local());
            rules.insert(0, (SOURCE_CHECK, drop(other)));
        }
        rules.extend(peers().map(|peer| (VXLAN_PEERS, accept(peer))));
        rules.push((VXLAN_PEERS, drop(Expr::destination_is_local())));
        rules
    }
}

/// Reads the table from the kernel. A missing table is empty.
///
/// # Errors
/// If a dump fails.
pub fn read(handle: &mut Handle) -> netlink::Result<ObservedFirewall> {
    let rules = handle.rules(TABLE)?.into_iter();
    let mut observed = ObservedFirewall {
        rules: rules
            .map(|rule| RuleId {
                chain: rule.chain,
                comment: rule.comment.unwrap_or_default(),
            })
            .collect(),
        peers: BTreeSet::new(),
    };
    observed.rules.sort();
    for set in [PEERS_V4, PEERS_V6] {
        let elements = handle.elements(TABLE, set)?;
        let addresses = elements.iter().filter_map(|element| element.key.address());
        observed.peers.extend(addresses);
    }
    Ok(observed)
}

/// The comment of each of these rules. Their `Debug` output consists of the bytes that are sent to the kernel.
pub(super) fn comment(rules: &[(&str, Expr)]) -> String {
    let digest = Sha256::digest(format!("{rules:?}"));
    let hex: String = digest
        .iter()
        .take(8)
        .map(|byte| format!("{byte:02x}"))
        .collect();
    format!("heddle {hex}")
}

/// The elements for these addresses, by set. Sets without elements are left out.
fn elements(addresses: &[IpAddr]) -> impl Iterator<Item = (&'static str, Vec<Element>)> {
    let sets = [(PEERS_V4, false), (PEERS_V6, true)].map(|(set, is_ipv6)| {
        let addresses = addresses.iter().filter(|ip| ip.is_ipv6() == is_ipv6);
        let elements = addresses.map(|ip| Element {
            key: (*ip).into(),
            value: None,
            comment: None,
        });
        (set, elements.collect::<Vec<_>>())
    });
    sets.into_iter()
        .filter(|(_, elements)| !elements.is_empty())
}
