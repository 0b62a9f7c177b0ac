//! The table `[load_balancer]`. `docs/guides/load-balancer.md` describes it.

mod range;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnetwork::IpNetwork;
use itertools::Itertools;
use serde::{Deserialize, Serialize};

pub use self::range::AddressRange;
use super::validate::invalid;
use super::{Bgp, Config};
use crate::Problem;

const POOLS: &str = "load_balancer.pools";
const ADDRESSES: &str = "load_balancer.pools.addresses";
/// The maximum number of ranges across all pools. Lookups are linear in this number.
const MAX_RANGES: usize = 256;
/// The maximum lengths of a Kubernetes name and of a qualified name's prefix.
const MAX_NAME_LENGTH: usize = 63;
const MAX_PREFIX_LENGTH: usize = 253;
/// Unspecified, loopback, link-local, multicast, broadcast and IPv4-mapped addresses.
const SPECIAL_RANGES: [(IpAddr, u8); 9] = [
    (IpAddr::V4(Ipv4Addr::UNSPECIFIED), 8),
    (IpAddr::V4(Ipv4Addr::new(127, 0, 0, 0)), 8),
    (IpAddr::V4(Ipv4Addr::new(169, 254, 0, 0)), 16),
    (IpAddr::V4(Ipv4Addr::new(224, 0, 0, 0)), 4),
    (IpAddr::V4(Ipv4Addr::BROADCAST), 32),
    (IpAddr::V6(Ipv6Addr::UNSPECIFIED), 127),
    (IpAddr::V6(Ipv4Addr::UNSPECIFIED.to_ipv6_mapped()), 96),
    (IpAddr::V6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0)), 10),
    (IpAddr::V6(Ipv6Addr::new(0xff00, 0, 0, 0, 0, 0, 0, 0)), 8),
];

/// The addresses for LoadBalancer Services.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LoadBalancer {
    /// Only Services with this `loadBalancerClass` get addresses. Default: only Services without a
    /// class.
    pub class: Option<String>,
    /// Whether Nodes with the label `node.kubernetes.io/exclude-from-external-load-balancers` also
    /// answer ARP and NDP.
    #[serde(default)]
    pub announce_if_excluded: bool,
    /// Whether the pods of a Service with the annotation `heddle.dev/egress: "true"` use the
    /// Service's address for outbound connections.
    #[serde(default)]
    pub egress: bool,
    /// The pools, in the order in which they are used.
    pub pools: Vec<Pool>,
}

/// A named set of addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pool {
    /// The name that a Service uses to select this pool.
    pub name: String,
    /// CIDRs and ranges such as `192.0.2.10-192.0.2.19`. A pool can have both IPv4 and IPv6
    /// addresses.
    pub addresses: Vec<AddressRange>,
    /// How the nodes announce these addresses.
    #[serde(default)]
    pub announce: Announce,
    /// Whether these addresses are also assigned to Services that request neither this pool nor one
    /// of its addresses.
    #[serde(default = "default_auto_assign")]
    pub auto_assign: bool,
    /// The namespaces whose Services may use this pool. Those Services prefer it to unrestricted
    /// pools. Default: all.
    #[serde(default)]
    pub namespaces: Vec<String>,
    /// Only Nodes that match all labels in one of these tables announce the addresses. Default: all
    /// Nodes.
    #[serde(default)]
    pub node_selectors: Vec<Labels>,
    /// `layer2`: the interfaces on which the addresses are announced. Default: the interfaces on
    /// the same LAN as the address.
    #[serde(default)]
    pub interfaces: Vec<String>,
}

/// Kubernetes labels, by key.
pub type Labels = BTreeMap<String, String>;

/// How the nodes announce these addresses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Announce {
    /// One node on the LAN answers ARP and NDP.
    #[default]
    Layer2,
    /// The nodes announce the addresses to the peers in `[bgp]`.
    Bgp,
    /// Not announced: the routers have their own routes.
    None,
}

fn default_auto_assign() -> bool {
    true
}

impl LoadBalancer {
    pub fn pool_of(&self, address: IpAddr) -> Option<&Pool> {
        self.pools.iter().find(|pool| pool.contains(address))
    }

    /// Whether Services with this `loadBalancerClass` get addresses from the pools.
    pub fn serves_class(&self, class: Option<&str>) -> bool {
        self.class.as_deref() == class
    }
}

impl Pool {
    pub fn contains(&self, address: IpAddr) -> bool {
        self.addresses.iter().any(|range| range.contains(address))
    }

    /// Whether the Services of a namespace may use the pool.
    pub fn serves_namespace(&self, namespace: &str) -> bool {
        self.namespaces.is_empty() || self.namespaces.iter().any(|name| name == namespace)
    }

    /// Whether a Node with these labels may announce the addresses.
    pub fn selects_node(&self, labels: &Labels) -> bool {
        let matches = |selector: &Labels| {
            selector
                .iter()
                .all(|(key, value)| labels.get(key) == Some(value))
        };
        self.node_selectors.is_empty() || self.node_selectors.iter().any(matches)
    }

    /// Whether the addresses may be announced on an interface.
    pub fn selects_interface(&self, interface: &str) -> bool {
        self.interfaces.is_empty() || self.interfaces.iter().any(|name| name == interface)
    }

    /// Checks the keys that restrict the pool: `namespaces`, `node_selectors` and `interfaces`.
    fn validate_selection(&self) -> Result<(), Problem> {
        let fail = |key: &str, cause: String, remedy: &str| {
            Err(invalid(
                &format!("{POOLS}.{key}"),
                format!("in the pool {:?}, {cause}", self.name),
                remedy,
            ))
        };
        let is_namespace = |name: &str| {
            is_name(name, MAX_NAME_LENGTH)
                && !name.contains(|c: char| c.is_ascii_uppercase() || "._".contains(c))
        };
        if let Some(name) = self.namespaces.iter().find(|name| !is_namespace(name)) {
            return fail(
                "namespaces",
                format!("{name:?} is not the name of a namespace"),
                "use the names of `kubectl get namespaces`",
            );
        }
        let is_label = |key: &str, value: &str| {
            is_qualified_name(key) && (value.is_empty() || is_name(value, MAX_NAME_LENGTH))
        };
        if let Some((key, value)) = self
            .node_selectors
            .iter()
            .flatten()
            .find(|(key, value)| !is_label(key, value))
        {
            return fail(
                "node_selectors",
                format!("{key:?} = {value:?} is not a label"),
                "use those of `kubectl get nodes --show-labels`",
            );
        }
        let is_interface = |name: &str| {
            (1..nix::libc::IFNAMSIZ).contains(&name.len())
                && !name.contains(|c: char| c.is_whitespace() || "/:*".contains(c))
        };
        if let Some(name) = self.interfaces.iter().find(|name| !is_interface(name)) {
            return fail(
                "interfaces",
                format!("{name:?} is not the name of an interface"),
                "use the names of `ip link`",
            );
        }
        if !self.interfaces.is_empty() && self.announce != Announce::Layer2 {
            return fail(
                "interfaces",
                format!("{:?} has no effect", self.interfaces),
                r#"remove the key, or set announce = "layer2""#,
            );
        }
        Ok(())
    }

    fn validate(&self, config: &Config) -> Result<(), Problem> {
        let name = &self.name;
        if !is_name(name, MAX_NAME_LENGTH) {
            let cause = format!("{name:?} is not a valid name");
            let remedy = r#"use up to 63 letters, digits, "-", "." and "_", with a letter or digit at both ends"#;
            return Err(invalid("load_balancer.pools.name", cause, remedy));
        }
        if self.addresses.is_empty() {
            let remedy = r#"write them as in ["192.0.2.10-192.0.2.19", "2001:db8::100/120"]"#;
            return Err(invalid(
                ADDRESSES,
                format!("the pool {name:?} has none"),
                remedy,
            ));
        }
        if self.announce == Announce::Bgp && config.bgp.is_none() {
            let cause = format!("it is \"bgp\" for the pool {name:?}, but there is no table [bgp]");
            let remedy = r#"add [bgp] with its peers, or write "layer2" or "none""#;
            return Err(invalid("load_balancer.pools.announce", cause, remedy));
        }
        self.validate_selection()?;
        for (address, prefix) in SPECIAL_RANGES {
            let network = base::with_prefix(address, prefix);
            self.reject_overlap(network, "whose addresses have a special purpose")?;
        }
        for network in &config.cluster_cidrs {
            self.reject_overlap(*network, "which is in \"cluster_cidrs\"")?;
        }
        Ok(())
    }

    /// Fails if the pool overlaps `network`. `reason` is appended to the message to explain why
    /// that is forbidden.
    fn reject_overlap(&self, network: IpNetwork, reason: &str) -> Result<(), Problem> {
        let name = &self.name;
        for range in &self.addresses {
            if range.overlaps(&network.into()) {
                let cause = format!("{range} of the pool {name:?} overlaps {network}, {reason}");
                return Err(invalid(ADDRESSES, cause, "choose another range"));
            }
        }
        Ok(())
    }
}

impl Config {
    pub fn pool_of(&self, address: IpAddr) -> Option<&Pool> {
        self.load_balancer.as_ref()?.pool_of(address)
    }

    /// Whether Services can give their pods an egress address.
    pub fn has_egress(&self) -> bool {
        self.load_balancer
            .as_ref()
            .is_some_and(|table| table.egress)
    }

    /// The CIDRs that make up the pools with this kind of announcement.
    pub fn pool_networks(&self, announce: Announce) -> Vec<IpNetwork> {
        self.load_balancer
            .iter()
            .flat_map(|table| &table.pools)
            .filter(|pool| pool.announce == announce)
            .flat_map(|pool| &pool.addresses)
            .flat_map(AddressRange::networks)
            .collect()
    }

    /// The `[bgp]` table, with the BGP-announced pools added to its `services`.
    pub fn bgp_with_pools(&self) -> Option<Bgp> {
        let mut bgp = self.bgp.clone()?;
        bgp.services.extend(self.pool_networks(Announce::Bgp));
        Some(bgp)
    }

    pub(super) fn validate_load_balancer(&self) -> Result<(), Problem> {
        let Some(LoadBalancer { class, pools, .. }) = &self.load_balancer else {
            return Ok(());
        };
        if let Some(class) = class.as_ref().filter(|class| !is_qualified_name(class)) {
            let cause = format!("no Service can have the loadBalancerClass {class:?}");
            let remedy = r#"write it as in "heddle.dev/load-balancer", or remove the key"#;
            return Err(invalid("load_balancer.class", cause, remedy));
        }
        if pools.is_empty() {
            let remedy = r#"add [[load_balancer.pools]] with "name" and "addresses", or remove [load_balancer]"#;
            return Err(invalid(POOLS, "there are none", remedy));
        }
        let mut ranges = pools
            .iter()
            .flat_map(|pool| pool.addresses.iter().map(|range| (range, &pool.name)))
            .collect_vec();
        if ranges.len() > MAX_RANGES {
            let cause = format!("the pools have {} ranges", ranges.len());
            return Err(invalid(
                ADDRESSES,
                cause,
                format!("use at most {MAX_RANGES}"),
            ));
        }
        pools.iter().try_for_each(|pool| pool.validate(self))?;
        let mut pairs = pools.iter().array_combinations();
        if let Some([pool, _]) = pairs.find(|[one, other]| one.name == other.name) {
            let cause = format!("{:?} occurs twice", pool.name);
            return Err(invalid(
                "load_balancer.pools.name",
                cause,
                "give each pool its own name",
            ));
        }
        // Once the ranges are sorted, any overlap shows up between two neighbours.
        ranges.sort_by_key(|(range, _)| range.first());
        for ((range, pool), (next, next_pool)) in ranges.into_iter().tuple_windows() {
            if range.overlaps(next) {
                let cause = format!(
                    "{range} of the pool {pool:?} overlaps {next} of the pool {next_pool:?}"
                );
                return Err(invalid(ADDRESSES, cause, "name each address once"));
            }
        }
        Ok(())
    }
}

/// Whether `text` is a valid Kubernetes label key: a name with an optional DNS prefix.
fn is_qualified_name(text: &str) -> bool {
    let Some((prefix, name)) = text.split_once('/') else {
        return is_name(text, MAX_NAME_LENGTH);
    };
    is_name(prefix, MAX_PREFIX_LENGTH)
        && !prefix.contains(|c: char| c == '_' || c.is_ascii_uppercase())
        && is_name(name, MAX_NAME_LENGTH)
}

/// Whether a text has only letters, digits, `-`, `.` and `_`, with a letter or digit at both ends.
fn is_name(text: &str, max_length: usize) -> bool {
    let is_alphanumeric = |c: char| c.is_ascii_alphanumeric();
    text.len() <= max_length
        && text.starts_with(is_alphanumeric)
        && text.ends_with(is_alphanumeric)
        && text
            .chars()
            .all(|c| is_alphanumeric(c) || "-._".contains(c))
}

#[cfg(test)]
mod tests;
