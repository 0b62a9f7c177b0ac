//! The nftables table `inet heddle`. Each module adds the chains and rules of one job:
//!
//! - `sources`, [`overlay_ports`] and [`limits`]: the [guards](Guard)
//! - `masquerade`: source NAT
//!
//! [`forward`] has the rules in the table of iptables, and [`writer`] writes both.

pub mod forward;
pub mod limits;
mod masquerade;
pub mod overlay_ports;
mod rules;
mod sources;
pub mod writer;

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use itertools::Itertools;
use netlink::nft::{Chain, Element, Expr, Handle, Hook, Set, Transaction, Type};
use sha2::{Digest, Sha256};

use self::rules::Rules;
use crate::config::{Config, Encryption};
use crate::model::names::{DIRECT_TEST_MAGIC, TABLE};
use crate::model::{Guard, Node};
use crate::reconcile::underlay::Underlay;

const PEERS_V4: &str = "peers4";
const PEERS_V6: &str = "peers6";
/// All rules for packets of this host are in one chain, because the kernel enters it with every VXLAN packet.
const OUTPUT: &str = "output";
/// The first packets of connections that leave this host. The kernel evaluates a NAT chain for no others.
const NEW_CONNECTIONS: &str = "new-connections";
const CHAINS: [(&str, Option<Hook>); 2] = [
    (OUTPUT, Some(Hook::RAW_OUTPUT)),
    (NEW_CONNECTIONS, Some(Hook::FIRST_SNAT_POSTROUTING)),
];

/// The desired content of the table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Firewall {
    /// The pod CIDRs of this node.
    pod_cidrs: Vec<IpNetwork>,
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
    /// See [`overlay_ports::guarded_ports`].
    ports: Vec<u16>,
    /// The underlay address at which most VXLAN packets arrive.
    endpoint: Option<IpAddr>,
    /// The bridge of the pods.
    bridge: String,
    uplink: String,
    uplink_index: u32,
    probe_port: u16,
    /// The port of the status API; `None` if there is none.
    status_port: Option<u16>,
    /// Whether some peers send encrypted packets, and others unencrypted ones.
    is_encryption_optional: bool,
    /// The maximum number of connections of a pod.
    connection_limit: Option<u32>,
    has_rate_limits: bool,
    has_forward_rules: bool,
    disabled_guards: Vec<Guard>,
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
        let ports = overlay_ports::guarded_ports(config).into_iter();
        let exclude = config.cluster_cidrs.iter();
        let exclude = exclude.chain(&config.masquerade_exclude).copied();
        let mut firewall = Self {
            pod_cidrs: own.pod_cidrs.clone(),
            sources: match config.masquerade {
                true => own.pod_cidrs.clone(),
                false => Vec::new(),
            },
            exclude: exclude.chain(masquerade::on_link_destinations()).collect(),
            cluster_cidrs: config.cluster_cidrs.clone(),
            vxlan_port: config.vxlan_port,
            local_vxlan_port: underlay.vxlan_port,
            vni: config.vni,
            ports: ports.map(|(_, port)| port).collect(),
            endpoint: underlay.endpoints.first().copied(),
            bridge: config.bridge.clone(),
            uplink: underlay.name.clone(),
            uplink_index: underlay.index,
            probe_port: config.probe_port,
            status_port: config.http.map(|address| address.port()),
            is_encryption_optional: config.encryption == Encryption::Preferred,
            connection_limit: limits::connection_limit(config),
            has_rate_limits: true,
            has_forward_rules: config.forward_rules,
            disabled_guards: config.disabled_guards.clone(),
            rules: Vec::new(),
            peers: BTreeSet::new(),
        };
        firewall.rules = firewall.rule_ids();
        firewall
    }

    /// Leaves out the rules that limit a rate.
    fn omit_rate_limits(&mut self) {
        self.has_rate_limits = false;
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
        self.add_limit_sets(transaction);
        let guards = Guard::ALL.into_iter().map(|guard| (guard.chain(), None));
        let chains = guards
            .chain(CHAINS)
            .chain(sources::CHAINS)
            .chain(overlay_ports::CHAINS)
            .chain(limits::CHAINS)
            .chain(masquerade::CHAINS);
        // A base chain costs time even if it is empty.
        let has_rules = |name: &str| rules.iter().any(|(chain, _)| *chain == name);
        for (name, hook) in chains.filter(|(name, hook)| hook.is_none() || has_rules(name)) {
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
        let mut rules = Rules::new(&self.disabled_guards);
        self.add_source_checks(&mut rules);
        self.add_connection_limit(&mut rules);
        self.add_status_limit(&mut rules);
        self.add_port_guard(&mut rules);
        self.add_masquerading(&mut rules);
        rules.into_list()
    }

    /// The ranges that are known to contain pods.
    fn pod_ranges(&self) -> &[IpNetwork] {
        if self.cluster_cidrs.is_empty() {
            &self.pod_cidrs
        } else {
            &self.cluster_cidrs
        }
    }

    /// Packets of this overlay.
    fn vxlan(&self) -> Expr {
        Expr::vxlan(self.vxlan_port, self.vni)
    }

    /// The same as a VXLAN device sends and receives them.
    fn local_vxlan(&self) -> Expr {
        Expr::vxlan(self.local_vxlan_port, self.vni)
    }

    /// The tests of direct paths, which have addresses of VXLAN devices but do not use the route to them.
    fn direct_test(&self) -> Expr {
        Expr::udp_payload(self.probe_port, *DIRECT_TEST_MAGIC)
    }
}

/// Packets to the underlay address of a peer.
fn to_peers() -> [Expr; 2] {
    [
        Expr::destination_v4_in_set(PEERS_V4),
        Expr::destination_v6_in_set(PEERS_V6),
    ]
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
        peers: addresses_in(handle, [PEERS_V4, PEERS_V6])?,
    };
    observed.rules.sort();
    Ok(observed)
}

/// The elements of two sets of addresses.
fn addresses_in(handle: &mut Handle, sets: [&str; 2]) -> netlink::Result<BTreeSet<IpAddr>> {
    let mut addresses = BTreeSet::new();
    for set in sets {
        let elements = handle.elements(TABLE, set)?;
        addresses.extend(elements.iter().filter_map(|element| element.key.address()));
    }
    Ok(addresses)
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
