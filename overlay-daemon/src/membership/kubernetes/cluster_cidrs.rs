//! Discovers the cluster CIDR for each address family that has none configured. No API reports it,
//! so we use two sources:
//!
//! 1. the configuration of kubeadm or of kube-proxy
//! 2. the smallest range that contains the pod CIDRs of all Nodes, which grows with the cluster and
//!    is never larger than the real one
//!
//! Every feature depends on these ranges, so the daemon saves new ones and reloads itself.
//!
//! `Config::cluster_cidrs` holds all ranges in use. `Config::discovered_cidrs` is the subset that
//! this module discovered before the last start or reload.

use std::net::IpAddr;
use std::time::Duration;

use base::{IpFamily, subnet_of, with_prefix};
use futures_util::future::join_all;
use ipnetwork::IpNetwork;
use itertools::Itertools;
use k8s_client::Client;
use node_api::config::{Config, Encryption};
use node_api::{Problem, contains, same_family};
use tokio::time::timeout;
use tracing::{debug, info};

use super::node_set::NodeSet;
use crate::core::state_files;

/// ConfigMaps in `kube-system`, each with the key of a YAML document and the field in it.
const CONFIG_MAPS: [(&str, &str, &str); 2] = [
    ("kubeadm-config", "ClusterConfiguration", "podSubnet"),
    ("kube-proxy", "config.conf", "clusterCIDR"),
];
/// Kept short, because the lookup blocks the Node watch.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// Limits what a Node with a foreign pod CIDR can add to the range.
const MIN_PREFIX_V4: u8 = 8;
const MIN_PREFIX_V6: u8 = 32;

/// Cluster CIDR discovery, rerun whenever the Nodes change.
pub(super) struct Discovery<'a> {
    config: &'a Config,
    client: &'a Client,
    /// The ranges in the ConfigMaps, once they have been read.
    declared: Option<Vec<IpNetwork>>,
    /// Whether the ranges in use contained all pod CIDRs at the last update.
    is_covered: bool,
}

/// The Node data from which the ranges are inferred.
struct Evidence<'a> {
    own_cidrs: &'a [IpNetwork],
    own_addresses: &'a [IpAddr],
    all_cidrs: &'a [IpNetwork],
}

impl<'a> Discovery<'a> {
    pub fn new(config: &'a Config, client: &'a Client) -> Self {
        Self {
            config,
            client,
            declared: None,
            is_covered: false,
        }
    }

    /// Computes the ranges for a complete set of Nodes and saves them if they differ from those in
    /// use. Returns whether it saved new ranges. `changed` names the Nodes that changed since the
    /// last update, or is `None` after a list.
    pub async fn update(
        &mut self,
        nodes: &NodeSet,
        changed: Option<&[String]>,
    ) -> Result<bool, Problem> {
        let config = self.config;
        let own_cidrs = nodes.pod_cidrs_of(&config.node_name);
        if own_cidrs.iter().all(|cidr| is_configured(config, *cidr)) {
            return Ok(false);
        }
        let stays_covered = |name: &String| {
            let is_in_range = |cidr: &IpNetwork| {
                config
                    .cluster_cidrs
                    .iter()
                    .any(|range| contains(*range, *cidr))
            };
            *name != config.node_name && nodes.pod_cidrs_of(name).iter().all(is_in_range)
        };
        // For most changes, this avoids scanning all Nodes.
        if self.is_covered && changed.is_some_and(|names| names.iter().all(stays_covered)) {
            return Ok(false);
        }
        let evidence = Evidence {
            own_cidrs,
            own_addresses: &nodes.addresses_of(&config.node_name).iter().collect_vec(),
            all_cidrs: &nodes.pod_cidrs().collect_vec(),
        };
        self.is_covered = evidence.is_covered(config);
        if self.is_covered {
            return Ok(false);
        }
        if self.declared.is_none() {
            self.declared = Some(declared_ranges(self.client).await);
        }
        let ranges = evidence.ranges(config, self.declared.as_deref().unwrap_or_default());
        if ranges
            .iter()
            .all(|range| config.discovered_cidrs.contains(range))
        {
            return Ok(false);
        }
        store(config, &ranges).await?;
        info!(
            ranges = ranges.iter().join(", "),
            "reloading with the discovered cluster CIDRs"
        );
        Ok(true)
    }
}

impl Evidence<'_> {
    /// Whether the ranges in use contain all pod CIDRs of the families that this node has.
    fn is_covered(&self, config: &Config) -> bool {
        self.own_cidrs.iter().all(|own| {
            is_configured(config, *own)
                || same_family(&config.discovered_cidrs, *own)
                    .is_some_and(|range| self.covers(range))
        })
    }

    /// Whether `range` contains all pod CIDRs of its family.
    fn covers(&self, range: IpNetwork) -> bool {
        self.of_family(range).all(|cidr| contains(range, cidr))
    }

    /// The pod CIDRs that have the address family of `other`.
    fn of_family(&self, other: IpNetwork) -> impl Iterator<Item = IpNetwork> {
        self.all_cidrs
            .iter()
            .copied()
            .filter(move |cidr| cidr.is_ipv4() == other.is_ipv4())
    }

    /// Returns a range for each of this node's pod CIDRs whose family has none configured.
    /// `declared` holds the ranges from the ConfigMaps.
    fn ranges(&self, config: &Config, declared: &[IpNetwork]) -> Vec<IpNetwork> {
        let unconfigured = self
            .own_cidrs
            .iter()
            .filter(|own| !is_configured(config, **own));
        unconfigured
            .filter_map(|own| self.range(config, *own, declared))
            .collect()
    }

    /// The range for the pod CIDR `own`: a declared one, or else the current one, widened to the
    /// pod CIDRs of all Nodes as far as that is plausible.
    fn range(&self, config: &Config, own: IpNetwork, declared: &[IpNetwork]) -> Option<IpNetwork> {
        let fits = |range: &IpNetwork| contains(*range, own) && self.is_plausible(*range);
        let current = same_family(&config.discovered_cidrs, own).filter(fits);
        // With required encryption, packets to a new Node would be unprotected until the range
        // grew.
        let may_grow = config.encryption != Encryption::Required;
        let declared = declared.iter().copied().find(fits);
        if declared.is_some() || !may_grow {
            return declared.or(current);
        }
        // Without a current range, the search starts with the network of the pod CIDR itself.
        let start = current.or_else(|| Some(subnet_of(own)).filter(fits))?;
        let mut range = start;
        for cidr in self.of_family(own) {
            if let Some(wider) = common_range(range, cidr).filter(fits) {
                range = wider;
            }
        }
        // Pod CIDRs that fit no range still work without one, unless they are masqueraded.
        (self.covers(range) || current.is_some() || config.masquerades(own)).then_some(range)
    }

    /// Whether a range can be a cluster CIDR: it is not huge, and contains no address of this node.
    fn is_plausible(&self, range: IpNetwork) -> bool {
        let minimum = IpFamily::of(range.ip()).choose(MIN_PREFIX_V4, MIN_PREFIX_V6);
        range.prefix() >= minimum && !self.own_addresses.iter().any(|ip| range.contains(*ip))
    }
}

/// Whether the operator has configured the range for the family of `cidr`, as opposed to a
/// discovered one.
fn is_configured(config: &Config, cidr: IpNetwork) -> bool {
    same_family(&config.cluster_cidrs, cidr)
        .is_some_and(|range| !config.discovered_cidrs.contains(&range))
}

/// The smallest network that contains both.
fn common_range(range: IpNetwork, cidr: IpNetwork) -> Option<IpNetwork> {
    let longest = range.prefix().min(cidr.prefix());
    (0..=longest)
        .rev()
        .map(|prefix| subnet_of(with_prefix(range.ip(), prefix)))
        .find(|wider| contains(*wider, cidr))
}

/// The ranges in the ConfigMaps. Many distributions have neither ConfigMap, so an error is not
/// reported.
async fn declared_ranges(client: &Client) -> Vec<IpNetwork> {
    let lookups = CONFIG_MAPS.map(async |(name, key, field)| {
        match timeout(
            LOOKUP_TIMEOUT,
            client.config_map_value("kube-system", name, key),
        )
        .await
        {
            Ok(Ok(Some(document))) => ranges_in(&document, field),
            result => {
                debug!(name, ?result, "no cluster CIDR in this ConfigMap");
                Vec::new()
            }
        }
    });
    join_all(lookups).await.concat()
}

/// Extracts the ranges in `field` from a YAML document, skipping anything that is not a CIDR.
/// kubeadm and kube-proxy write block-style YAML with comma-separated ranges.
fn ranges_in(document: &str, field: &str) -> Vec<IpNetwork> {
    let value = document
        .lines()
        .find_map(|line| line.trim_start().strip_prefix(field)?.strip_prefix(':'));
    value
        .unwrap_or_default()
        .split([',', ' ', '"', '\''])
        .filter_map(|word| word.parse::<IpNetwork>().ok())
        .map(subnet_of)
        .collect()
}

/// Saves the ranges and reads them back, because a daemon that can't read them would keep reloading
/// itself.
async fn store(config: &Config, ranges: &[IpNetwork]) -> Result<(), Problem> {
    let file = config.discovered_cidrs_file();
    let json = serde_json::json!(ranges).to_string();
    let cause = match state_files::write(file.clone(), json.into()).await {
        Ok(()) if config.stored_cidrs() == ranges => return Ok(()),
        Ok(()) => "it cannot be read".to_owned(),
        Err(error) => error.to_string(),
    };
    let ranges = ranges.iter().join(", ");
    Err(Problem::new(
        file.display(),
        format!("cannot store the cluster CIDRs {ranges}: {cause}"),
    )
    .with_remedy("make the directory writable, or set \"cluster_cidrs\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn networks(text: &str) -> Vec<IpNetwork> {
        text.split_whitespace()
            .map(|word| word.parse().unwrap())
            .collect()
    }

    /// The first pod CIDR is that of this node, which has the address 192.168.1.5.
    fn found(config: &Config, cidrs: &str, declared: &str) -> String {
        let all_cidrs = networks(cidrs);
        let evidence = Evidence {
            own_cidrs: &all_cidrs[..1],
            own_addresses: &["192.168.1.5".parse().unwrap()],
            all_cidrs: &all_cidrs,
        };
        evidence
            .ranges(config, &networks(declared))
            .iter()
            .join(" ")
    }

    #[test]
    fn range_is_the_declared_one_or_the_smallest_that_contains_the_nodes() {
        for (cidrs, declared, expected) in [
            ("10.5.1.0/24", "fd00::/56 10.5.0.0/16", "10.5.0.0/16"),
            ("10.5.1.0/24", "", "10.5.1.0/24"),
            (
                "10.5.1.0/24 10.5.4.0/24 fd00::/64",
                "10.9.0.0/16",
                "10.5.0.0/21",
            ),
            ("fd00:0:0:2::/64 fd00::/64", "", "fd00::/62"),
            // Neither the node's own network nor that of a foreign Node becomes part of it.
            (
                "192.168.8.0/24 192.168.9.0/24",
                "192.168.0.0/16",
                "192.168.8.0/23",
            ),
            ("10.5.1.0/24 8.8.8.0/24 10.5.0.0/24", "", "10.5.0.0/23"),
            ("10.5.1.0/24 10.99.0.0/24", "10.5.0.0/16", "10.5.0.0/16"),
            ("192.168.1.0/24", "0.0.0.0/0", ""),
        ] {
            assert_eq!(
                found(&Config::default(), cidrs, declared),
                expected,
                "{cidrs}"
            );
        }
    }

    #[test]
    fn range_does_not_shrink_but_follows_a_new_cluster() {
        let cluster_cidrs = networks("10.5.0.0/20");
        let mut config = Config {
            discovered_cidrs: cluster_cidrs.clone(),
            cluster_cidrs,
            ..Config::default()
        };
        assert_eq!(found(&config, "10.5.1.0/24", ""), "10.5.0.0/20");
        assert_eq!(
            found(&config, "10.42.0.0/24 10.42.1.0/24", ""),
            "10.42.0.0/23"
        );
        config.discovered_cidrs.clear();
        assert_eq!(found(&config, "10.42.0.0/24", "10.42.0.0/16"), "");
    }

    #[test]
    fn nodes_give_no_range_with_required_encryption_or_scattered_routed_cidrs() {
        let encrypting = Config {
            encryption: Encryption::Required,
            ..Config::default()
        };
        assert_eq!(found(&encrypting, "10.5.1.0/24", ""), "");
        assert_eq!(
            found(&encrypting, "10.5.1.0/24", "10.5.0.0/16"),
            "10.5.0.0/16"
        );
        let routed = Config {
            masquerade: false,
            ..Config::default()
        };
        assert_eq!(found(&routed, "10.5.1.0/24 172.16.0.0/24", ""), "");
    }

    #[test]
    fn ranges_are_read_from_yaml() {
        for (document, expected) in [
            (
                "networking:\n  podSubnet: 10.5.0.0/16,fd05::/56\n  serviceSubnet: 10.96.0.0/12\n",
                "10.5.0.0/16 fd05::/56",
            ),
            ("podSubnet: \"10.5.0.1/16\"\r\n", "10.5.0.0/16"),
            ("podSubnet: \"\"\n", ""),
            ("# podSubnet: 10.5.0.0/16\npodSubnets: 10.6.0.0/16\n", ""),
        ] {
            assert_eq!(
                ranges_in(document, "podSubnet"),
                networks(expected),
                "{document}"
            );
        }
    }
}
