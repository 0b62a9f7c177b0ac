//! Values derived from the configuration that the daemon and the commands must agree on.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use base::{subnet_of, with_prefix};
use ipnetwork::IpNetwork;

use super::{Config, MembershipKind, Routing};
use crate::Guard;

/// Multicast, limited broadcast and link-local destinations. With `br_netfilter`, packets to them
/// pass the NAT chains on their way to other pods of the bridge.
const ON_LINK: [(IpAddr, u8); 4] = [
    (IpAddr::V4(Ipv4Addr::new(224, 0, 0, 0)), 4),
    (IpAddr::V4(Ipv4Addr::BROADCAST), 32),
    (IpAddr::V6(Ipv6Addr::new(0xff00, 0, 0, 0, 0, 0, 0, 0)), 8),
    (IpAddr::V6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0)), 10),
];

impl Config {
    /// The conflist that the daemon writes.
    pub fn conflist_path(&self) -> PathBuf {
        self.cni_conf_dir.join("10-heddle.conflist")
    }

    /// The destinations that are not masqueraded: pods' packets to them keep their source address.
    pub fn excluded_destinations(&self) -> impl Iterator<Item = IpNetwork> {
        let configured = self.cluster_cidrs.iter().chain(&self.masquerade_exclude);
        let on_link = ON_LINK.map(|(address, prefix)| with_prefix(address, prefix));
        configured.copied().chain(on_link)
    }

    /// The value of `underlay` if it is an address or a range.
    pub fn underlay_network(&self) -> Option<IpNetwork> {
        self.underlay.as_ref()?.parse().ok()
    }

    /// The value of `underlay` if it is the name of an interface.
    pub fn underlay_interface(&self) -> Option<&str> {
        let value = self.underlay.as_deref();
        value.filter(|_| self.underlay_network().is_none())
    }

    /// Whether the underlay's routers have routes to the pods, so that outside hosts can reach
    /// them.
    pub fn is_routed(&self) -> bool {
        self.routing == Routing::Native || self.bgp.is_some()
    }

    /// Whether the `default_route` guard is active. It is off with native routing, where packets
    /// for other nodes' pods may have to follow the default route.
    pub fn guards_default_route(&self) -> bool {
        self.routing != Routing::Native
            && !self.cluster_cidrs.is_empty()
            && !self.disabled_guards.contains(&Guard::DefaultRoute)
    }

    /// Whether the node may get the `missing_rules` guard. On Kubernetes, only policies and egress
    /// addresses need it.
    pub fn may_guard_missing_rules(&self) -> bool {
        (self.membership != MembershipKind::Kubernetes || self.network_policy)
            && !self.disabled_guards.contains(&Guard::MissingRules)
    }

    /// The networks outside the cluster that may open connections to pods; `None` if all may.
    pub fn admitted_networks(&self) -> Option<Vec<IpNetwork>> {
        if self.membership == MembershipKind::Kubernetes && self.leaves_access_unstated() {
            return None;
        }
        // Clear the host bits, as firewalls do when they list a network.
        let listed = self.direct_access.iter().flatten();
        Some(listed.copied().map(subnet_of).collect())
    }

    /// Whether the operator has not said who may reach the pods directly. That is the case if
    /// `direct_access` is unset. It is also the case if the list is empty although the underlay's
    /// routers have routes to the pods.
    fn leaves_access_unstated(&self) -> bool {
        let listed = self.direct_access.as_ref();
        listed.is_none_or(|listed| listed.is_empty() && self.is_routed())
    }

    /// Whether the node always uses a source address in its own pod CIDR when it connects to other
    /// nodes' pods. If so, the other nodes' firewalls only need to allow the cluster CIDRs.
    pub fn has_overlay_source(&self) -> bool {
        self.membership != MembershipKind::Kubernetes || self.direct_access.is_some()
    }

    /// The maximum number of connections per pod; `None` if unlimited.
    pub fn connection_limit(&self) -> Option<u32> {
        let is_enabled = self.masquerade && !self.disabled_guards.contains(&Guard::ConnectionLimit);
        let limit = self.max_connections_per_pod;
        (is_enabled && limit > 0).then_some(limit)
    }
}
