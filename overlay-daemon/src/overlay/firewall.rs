//! The `inet heddle` nftables table. Each submodule adds the chains and rules for one job:
//!
//! - `sources`, `default_route`, `direct_access`, [`overlay_ports`] and [`limits`]: the
//!   [guards](Guard)
//! - `detoured`: an exception to the `uplink_source` guard
//! - `drops`: counts, logs and drops the packets that a guard rejects
//! - `masquerade`, `fixed_source`: source NAT
//! - `to_nodes`: marks packets from pods to an encrypted peer's underlay address for the tunnel
//! - `vpn_only`: keeps cluster traffic inside the VPNs
//! - `tailscale`: stops Tailscale from sending its own packets through the overlay when the overlay
//!   runs over Tailscale
//!
//! `writer` writes the table, and [`forward`] adds rules to iptables' FORWARD chain.
//!
//! A *guard* is a group of rules that protects the node or other pods, and can be disabled by name.
//! The `CHAINS` constants pair each chain's name with its hook, which is `None` for a regular
//! chain.
//!
//! A node's ports are guarded on the receiving node, after destination NAT and IPVS. Guarding them
//! on the sender wouldn't work: it can't know every node address, dropping by port alone would
//! break pods that use the same ports, and a payload check only sees the first segment of a
//! `UDP_SEGMENT` packet.

pub mod default_route;
mod detoured;
mod direct_access;
mod drops;
mod fixed_source;
pub mod forward;
pub mod limits;
mod masquerade;
pub mod overlay_ports;
mod rules;
mod sources;
mod tailscale;
mod to_nodes;
pub mod vpn_only;
pub(super) mod writer;

use std::collections::BTreeSet;
use std::net::IpAddr;

use gossip::transit;
use ipnetwork::IpNetwork;
use itertools::Itertools;
use netlink::nft::{Chain, Expr, Handle, Hook, IpFamily, Op, Transaction};
use node_api::channel::Kind;
use node_api::config::{Config, Encryption, MembershipKind};
use node_api::names::MULTICAST_VNI_BIT;
use node_api::tunnels::EncryptionMode;
use node_api::{Guard, Node, contains};
use node_host::tables::TABLE;

use self::rules::FirewallRules;
use crate::nft::{AddressSet, log_limit};
use crate::overlay::exits::Exits;
use crate::overlay::rule_comment::rule_comment;
use crate::overlay::underlay::Underlay;
use crate::system::vpn::Vpn;

const PEERS: AddressSet = AddressSet("peers4", "peers6");
/// Holds all our rules for the output hook. Every outgoing VXLAN packet passes that hook, so
/// additional chains would be costly.
const OUTPUT: &str = "output";
/// Sees only the first packet of each connection that leaves this host, because it is a NAT chain.
const NEW_CONNECTIONS: &str = "new-connections";
const CHAINS: [(&str, Option<Hook>); 2] = [
    (OUTPUT, Some(Hook::RAW_OUTPUT)),
    (NEW_CONNECTIONS, Some(Hook::FIRST_SNAT_POSTROUTING)),
];

/// Which optional rules the table contains. These need extra kernel modules. Each level includes
/// the previous ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Extras {
    Nothing,
    /// The rate limits, which need `nft_limit`.
    RateLimits,
    /// The log of dropped packets, which needs `nft_log` and `nfnetlink_log`.
    Log,
}

/// The desired content of the table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Firewall {
    /// The pod CIDRs of this node.
    pod_cidrs: Vec<IpNetwork>,
    /// The pod CIDRs whose packets are masqueraded.
    masqueraded_cidrs: Vec<IpNetwork>,
    /// Destinations to which packets are not masqueraded.
    exclude: Vec<IpNetwork>,
    /// See [`Config::admitted_networks`].
    admitted_networks: Option<Vec<IpNetwork>>,
    /// See [`Config::has_overlay_source`].
    has_overlay_source: bool,
    /// The ranges of pod addresses in the whole cluster.
    cluster_cidrs: Vec<IpNetwork>,
    /// The UDP port of VXLAN packets on the underlay.
    vxlan_port: u16,
    /// The UDP port that the VXLAN devices listen on. If it differs from `vxlan_port`, nftables
    /// rewrites the port of incoming packets.
    local_vxlan_port: u16,
    vni: u32,
    /// Whether the VNI for multicast belongs to the overlay too.
    has_multicast: bool,
    /// The UDP ports that the guard [`overlay_ports`] protects.
    ports: Vec<u16>,
    /// WireGuard's port on the underlay, which is also listed in `ports`.
    tunnel_port: Option<u16>,
    /// See [`Underlay::endpoints`].
    endpoints: Vec<IpAddr>,
    bridge: String,
    uplink: String,
    /// The names of the VPNs that peers are pinned to.
    vpns: BTreeSet<String>,
    /// Whether `underlay` names a VPN, or a link that is missing.
    is_confined: bool,
    exits: Exits,
    is_over_tailscale: bool,
    probe_port: u16,
    /// The port of the status API; `None` if there is none.
    status_port: Option<u16>,
    /// Whether pod-to-pod packets that arrive on the uplink are dropped, unless their source is in
    /// `detoured`.
    is_uplink_untrusted: bool,
    /// The maximum number of connections per pod.
    connection_limit: Option<u32>,
    has_relays: bool,
    has_forward_rules: bool,
    has_services: bool,
    /// Whether kube-proxy or the Services table may mark connections for source NAT.
    may_have_service_proxy: bool,
    has_egress: bool,
    disabled_guards: Vec<Guard>,
    /// The nflog group for the packets that guards drop.
    log_group: u16,
    /// A hash of the rules. Tables that differ only in the fields below have the same id.
    rules_id: String,
    /// The underlay addresses of the plain peers.
    peers: BTreeSet<IpAddr>,
    /// The pod CIDRs from which we accept packets on the uplink, even though our route to them uses
    /// another interface or is about to change. See [`detoured`].
    pub(super) detoured: BTreeSet<IpNetwork>,
    /// The underlay addresses of the peers that must encrypt. These addresses are removed from the
    /// table's peer sets at once, even while other stale objects are kept.
    pub(super) refused: BTreeSet<IpAddr>,
    /// The peers' underlay addresses that pods reach through the tunnel.
    pub(super) encrypted_nodes: BTreeSet<IpAddr>,
    /// Those of the `encrypted_nodes` that the host itself reaches only through the tunnel.
    pub(super) hidden_nodes: BTreeSet<IpAddr>,
    /// The peers' underlay addresses that are reached through one of the `vpns`.
    pinned: BTreeSet<IpAddr>,
}

impl Firewall {
    /// Creates the table's contents, with no peers yet.
    pub fn new(own: &Node, underlay: &Underlay, config: &Config) -> Self {
        // The operator or another network may route part of the cluster CIDRs through the uplink.
        // Packets from that part must not be dropped.
        let has_foreign_pods = underlay.routes.iter().any(|route| {
            let mut ranges = config.cluster_cidrs.iter();
            ranges.any(|range| contains(*range, route.dst))
        });
        let mode = EncryptionMode::new(config, underlay.tunnels.is_some());
        let pins = &underlay.plain_links.vpns;
        let firewall = Self {
            // With `encryption = "required"`, the table in `wireguard::fail_closed` already drops
            // pod packets on the uplink.
            is_uplink_untrusted: config.encryption == Encryption::Auto
                && !underlay.trust.is_trusting()
                && !has_foreign_pods,
            local_vxlan_port: underlay.vxlan_port,
            endpoints: underlay.endpoints.clone(),
            vpns: pins.values().map(|vpn| vpn.name.clone()).collect(),
            pinned: pins.keys().copied().collect(),
            is_confined: config.underlay.is_some() && underlay.vpn.is_some(),
            exits: underlay.exits.clone(),
            has_relays: underlay.has_transit() || mode.relayed_port(config).is_some(),
            is_over_tailscale: underlay.vpn.as_ref().is_some_and(Vpn::is_tailscale),
            ..Self::configured(own, &underlay.name, config, mode)
        };
        firewall.with_rules_id()
    }

    /// Creates the table's contents for a node whose `uplink` doesn't exist yet, for example
    /// because its VPN is down.
    pub fn without_uplink(
        own: &Node,
        uplink: &str,
        exits: Exits,
        config: &Config,
        mode: EncryptionMode,
    ) -> Self {
        let firewall = Self {
            is_confined: config.underlay.is_some(),
            exits,
            ..Self::configured(own, uplink, config, mode)
        };
        firewall.with_rules_id()
    }

    /// Fills in the fields that don't depend on the uplink's state.
    fn configured(own: &Node, uplink: &str, config: &Config, mode: EncryptionMode) -> Self {
        let ports = mode.guarded_ports(config).into_iter();
        Self {
            pod_cidrs: own.pod_cidrs.clone(),
            masqueraded_cidrs: if config.masquerade {
                own.pod_cidrs.clone()
            } else {
                Vec::new()
            },
            exclude: config.excluded_destinations().collect(),
            admitted_networks: config.admitted_networks(),
            has_overlay_source: config.has_overlay_source(),
            cluster_cidrs: config.cluster_cidrs.clone(),
            vxlan_port: config.vxlan_port,
            local_vxlan_port: config.vxlan_port,
            vni: config.vni,
            has_multicast: config.multicast,
            ports: ports.map(|(_, port)| port).collect(),
            tunnel_port: mode.tunnel_port(config),
            bridge: config.bridge.clone(),
            uplink: uplink.to_owned(),
            probe_port: config.probe_port,
            status_port: config.http.map(|address| address.port()),
            connection_limit: config.connection_limit(),
            has_relays: mode.relayed_port(config).is_some(),
            has_forward_rules: config.forward_rules,
            has_services: config.services,
            may_have_service_proxy: config.membership == MembershipKind::Kubernetes,
            has_egress: config.has_egress(),
            disabled_guards: config.disabled_guards.clone(),
            log_group: config.flow_log_group,
            ..Self::default()
        }
    }

    fn with_rules_id(mut self) -> Self {
        // Hash all optional rules, so that the id doesn't depend on which modules the kernel has.
        self.rules_id = rule_comment(&self.rules(Extras::Log));
        self
    }

    pub fn accept<'a>(&mut self, endpoints: impl IntoIterator<Item = &'a IpAddr>) {
        self.peers.extend(endpoints);
    }

    pub fn remove(&mut self, endpoints: &[IpAddr]) {
        for endpoint in endpoints {
            self.peers.remove(endpoint);
            self.refused.remove(endpoint);
        }
    }

    pub fn accepts(&self, endpoint: &IpAddr) -> bool {
        self.peers.contains(endpoint)
    }

    /// Whether the VXLAN devices may be up. A node that has tunnels and no plain peer keeps the
    /// devices down, so that it accepts no VXLAN packets even if this table is deleted.
    pub fn admits_vxlan(&self) -> bool {
        self.tunnel_port.is_none() || !self.peers.is_empty()
    }

    /// Adds the sets, chains and rules to a new table. The [`writer`] adds the addresses.
    fn define(&self, transaction: &mut Transaction, extras: Extras) {
        PEERS.define(transaction);
        let rules = self.rules(extras);
        self.add_limit_sets(transaction);
        self.add_unanswered_sets(transaction);
        detoured::add(transaction, &self.detoured);
        if self.tunnel_port.is_some() {
            to_nodes::ENCRYPTED.define(transaction);
        }
        if self.may_have_hidden_nodes() {
            to_nodes::HIDDEN.define(transaction);
        }
        if !self.vpns.is_empty() {
            vpn_only::PINNED.define(transaction);
        }
        if extras >= Extras::Log {
            log_limit::add_sets(transaction);
            transaction.add_regular_chain(log_limit::CHAIN);
        }
        let guards = Guard::IN_TABLE
            .into_iter()
            .map(|guard| (guard.chain(), None));
        let chains = guards
            .chain(CHAINS)
            .chain(sources::CHAINS)
            .chain(default_route::CHAINS)
            .chain(direct_access::CHAINS)
            .chain(overlay_ports::CHAINS)
            .chain(limits::CHAINS)
            .chain(masquerade::CHAINS)
            .chain(vpn_only::CHAINS)
            .chain(tailscale::CHAINS);
        // A base chain costs time even if it is empty.
        let has_rules = |name: &str| rules.iter().any(|(chain, _)| *chain == name);
        for (name, hook) in chains {
            if hook.is_none() || has_rules(name) {
                transaction.add_chain(&Chain { name, hook });
            }
        }
        let optional = fixed_source::CHAINS.into_iter().chain(to_nodes::CHAINS);
        for (name, hook) in optional.filter(|(name, _)| has_rules(name)) {
            transaction.add_chain(&Chain { name, hook });
        }
        let comment = rule_comment(&rules);
        for (chain, rule) in rules {
            transaction.add_rule(chain, rule, Some(&comment));
        }
    }

    /// All rules with their chains, in order.
    fn rules(&self, extras: Extras) -> Vec<(&'static str, Expr)> {
        let mut rules = FirewallRules::new(&self.disabled_guards);
        self.add_drops(&mut rules, extras);
        self.add_source_checks(&mut rules);
        self.add_connection_limit(&mut rules, extras);
        self.add_status_limit(&mut rules, extras);
        self.add_redirect_filter(&mut rules);
        self.add_port_guard(&mut rules);
        self.add_node_marks(&mut rules);
        self.add_default_route_guard(&mut rules);
        self.add_access_guard(&mut rules);
        self.add_source_nat(&mut rules);
        self.add_fixed_source(&mut rules);
        self.add_vpn_only(&mut rules);
        self.add_tailscale_rules(&mut rules);
        rules.into_list()
    }

    /// Drops ICMP redirects to pods. With NetworkPolicies or Services, pods on the same node reach
    /// each other through the gateway. A redirect would make them bypass it, and IPv6 has no sysctl
    /// to turn redirects off.
    fn add_redirect_filter(&self, rules: &mut FirewallRules) {
        for family in IpFamily::ALL {
            let to_pods =
                Expr::redirect(family).then(Expr::output_interface(&self.bridge, Op::Equal));
            rules.add(OUTPUT, to_pods, Expr::drop_packet());
        }
    }

    /// The ranges that the overlay routes.
    pub fn routed_ranges(&self) -> Vec<IpNetwork> {
        let mut ranges = self.pod_ranges().to_vec();
        if self.has_relays {
            ranges.push(transit::PREFIX);
        }
        ranges
    }

    /// The ranges that are known to contain pods. Without cluster CIDRs, only this node's pod CIDRs
    /// are known.
    fn pod_ranges(&self) -> &[IpNetwork] {
        if self.cluster_cidrs.is_empty() {
            &self.pod_cidrs
        } else {
            &self.cluster_cidrs
        }
    }

    /// The families in which this node has a pod CIDR.
    fn pod_families(&self) -> impl Iterator<Item = IpFamily> {
        self.pod_cidrs
            .iter()
            .map(|cidr| IpFamily::of(cidr.ip()))
            .dedup()
    }

    fn pod_cidrs_of(&self, family: IpFamily) -> impl Iterator<Item = IpNetwork> {
        let cidrs = self.pod_cidrs.iter().copied();
        cidrs.filter(move |cidr| IpFamily::of(cidr.ip()) == family)
    }

    /// Matches packets to a transit address, or returns `None` if there are no relays. The table in
    /// `wireguard::fail_closed` only admits such packets from nodes.
    fn transit(&self) -> Option<Expr> {
        self.has_relays
            .then(|| Expr::destination(transit::PREFIX, Op::Equal))
    }

    /// Matches packets that arrived on the uplink. Matches by name, because a saved rule with an
    /// interface index would fail to load at boot, before the interface exists.
    fn on_uplink(&self) -> Expr {
        Expr::input_interface(&self.uplink, Op::Equal)
    }

    /// Matches this overlay's VXLAN packets as they appear on the underlay.
    fn vxlan(&self) -> Expr {
        self.vxlan_to(self.vxlan_port)
    }

    /// Matches this overlay's VXLAN packets as the device receives them, after any port rewrite.
    fn local_vxlan(&self) -> Expr {
        self.vxlan_to(self.local_vxlan_port)
    }

    /// Matches VXLAN packets to `port` that carry this overlay's VNI or its multicast VNI.
    fn vxlan_to(&self, port: u16) -> Expr {
        if self.has_multicast {
            Expr::vxlan_ignoring(port, self.vni, MULTICAST_VNI_BIT)
        } else {
            Expr::vxlan(port, self.vni)
        }
    }

    /// Matches the probes that test a direct path. They carry VXLAN device addresses, but don't
    /// follow the route for those addresses.
    fn direct_test(&self) -> Expr {
        Expr::udp_payload(self.probe_port, *Kind::DirectTest.magic())
    }
}

/// Matches packets to a peer's underlay address, one expression per family.
fn to_peers() -> [Expr; 2] {
    IpFamily::ALL.map(|family| Expr::destination_in_set(family, PEERS.name(family)))
}

/// Reads the addresses that the kernel's table accepts VXLAN packets from.
pub fn accepted_peers(handle: &mut Handle) -> netlink::Result<BTreeSet<IpAddr>> {
    PEERS.read(handle, TABLE)
}
