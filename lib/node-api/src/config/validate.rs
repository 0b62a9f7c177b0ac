//! Validation of the configuration: the range of each value, and dependencies between keys.

use std::collections::BTreeSet;
use std::net::IpAddr;

use base::IpFamily;
use http::Uri;
use ipnetwork::IpNetwork;
use itertools::Itertools;

use super::{Config, MembershipKind, Secret, SourceExemption, host};
use crate::{Problem, contains};

/// Maximum length of a label in DNS and of most host names.
const MAX_NODE_NAME_LENGTH: usize = 63;
/// Minimum length of a secret: 16 characters of base64 have 96 bits.
pub(super) const MIN_SECRET_LENGTH: usize = 16;
/// Minimum number of distinct characters in a secret. This rejects repetitive secrets; 16 random
/// base64 characters have more.
const MIN_DIFFERENT_CHARACTERS: usize = 8;
/// The secret in conf/heddle.toml, which is public.
pub(super) const EXAMPLE_SECRET: &str = "replace this secret by one of your own";
/// Minimum quarantine: failure detection needs up to 20 seconds in large clusters.
const MIN_QUARANTINE_SECONDS: u64 = 60;

impl Config {
    pub(super) fn validate(&self) -> Result<(), Problem> {
        self.validate_names()?;
        self.validate_cluster_cidrs()?;
        self.validate_vxlan_and_ports()?;
        self.validate_exclusions()?;
        self.validate_public_address()?;
        match self.membership {
            MembershipKind::Gossip => {
                self.validate_gossip()?;
                self.validate_claims()?;
            }
            MembershipKind::Etcd => {
                self.validate_etcd()?;
                self.validate_claims()?;
            }
            MembershipKind::Static | MembershipKind::Kubernetes => {}
        }
        if let Some(bgp) = &self.bgp {
            bgp.validate(&self.node_name)?;
        }
        self.validate_api_servers()?;
        self.validate_services()?;
        self.validate_load_balancer()?;
        self.validate_name_server()?;
        self.validate_chained_plugins()?;
        let mut exemptions = self.source_exemptions.iter();
        exemptions.try_for_each(SourceExemption::validate)
    }

    /// Checks the names of the node, the CNI network and the bridge.
    fn validate_names(&self) -> Result<(), Problem> {
        let name = &self.node_name;
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
        if name.is_empty() || name.len() > MAX_NODE_NAME_LENGTH || !name.chars().all(is_allowed) {
            let remedy = r#"use up to 63 letters, digits, "-", "." and "_""#;
            return Err(invalid(
                "node_name",
                format!("{name:?} is not a valid node name"),
                remedy,
            ));
        }
        if !self
            .network
            .starts_with(|c: char| c.is_ascii_alphanumeric())
            || !self.network.chars().all(is_allowed)
        {
            let cause = format!("{:?} is not a valid name of a CNI network", self.network);
            let remedy =
                r#"use letters, digits, "-", "." and "_", and begin with a letter or digit"#;
            return Err(invalid("network", cause, remedy));
        }
        check_interface_name("bridge", &self.bridge)
    }

    fn validate_cluster_cidrs(&self) -> Result<(), Problem> {
        for range in &self.cluster_cidrs {
            check_host_bits("cluster_cidrs", *range)?;
            self.validate_node_prefix(*range)?;
            self.validate_reserved_addresses(*range)?;
        }
        let families = self
            .cluster_cidrs
            .iter()
            .map(|range| IpFamily::of(range.ip()));
        if families.duplicates().next().is_some() {
            let ranges = self.cluster_cidrs.iter().join(", ");
            let cause = format!("{ranges} contains two ranges of the same address family");
            return Err(invalid("cluster_cidrs", cause, "keep one range per family"));
        }
        Ok(())
    }

    /// Checks that a cluster CIDR can be divided into node CIDRs of the configured size.
    fn validate_node_prefix(&self, range: IpNetwork) -> Result<(), Problem> {
        let prefix = self.node_prefix(range);
        let family = IpFamily::of(range.ip());
        let key = family.choose("node_prefix_v4", "node_prefix_v6");
        let allowed = family.choose(16..=30, 48..=120);
        if range.prefix() > *allowed.end() {
            let cause = format!("{range} is too small for a node's subnet");
            let remedy = "use a larger range, such as 10.32.0.0/12 or fd00:32::/48";
            return Err(invalid("cluster_cidrs", cause, remedy));
        }
        let cause = if prefix < range.prefix() {
            format!("a subnet of /{prefix} does not fit into {range}")
        } else if !allowed.contains(&prefix) {
            format!("a node's subnet cannot be a /{prefix}")
        } else {
            return Ok(());
        };
        let min = range.prefix().max(*allowed.start());
        Err(invalid(
            key,
            cause,
            format!("write {min} to {}", allowed.end()),
        ))
    }

    /// Checks that `reserved_addresses` leaves an address for pods in each node CIDR of a cluster
    /// CIDR.
    fn validate_reserved_addresses(&self, range: IpNetwork) -> Result<(), Problem> {
        let prefix = self.node_prefix(range);
        let family = IpFamily::of(range.ip());
        let size = 1_u128 << (family.bits() - prefix);
        // A node CIDR also has its network address, the gateway, and for IPv4 the broadcast
        // address.
        let unusable: u128 = family.choose(3, 2);
        let available = size - unusable;
        if u128::from(self.reserved_addresses) >= available {
            let cause = format!(
                "{} leaves no other address in a subnet of /{prefix}",
                self.reserved_addresses
            );
            return Err(invalid(
                "reserved_addresses",
                cause,
                format!("write 0 to {}", available - 1),
            ));
        }
        Ok(())
    }

    fn validate_vxlan_and_ports(&self) -> Result<(), Problem> {
        const MAX_VNI: u32 = (1 << 24) - 1;
        if !(1..=MAX_VNI).contains(&self.vni) {
            let cause = format!("{} is not a VXLAN network identifier", self.vni);
            return Err(invalid("vni", cause, "write 1 to 16777215"));
        }
        let mut ports = vec![
            ("vxlan_port", self.vxlan_port),
            ("gossip_port", self.gossip_port),
            ("probe_port", self.probe_port),
        ];
        // Check a feature's ports only if it is enabled. Otherwise its default port could
        // invalidate configurations that predate the feature.
        ports.extend(
            self.required_tunnel_port()
                .map(|port| ("wireguard_port", port)),
        );
        for (index, (key, port)) in ports.iter().enumerate() {
            if *port == 0 {
                return Err(invalid(key, "0 is not a valid port", "write 1 to 65535"));
            }
            if let Some((other, _)) = ports[..index].iter().find(|(_, other)| other == port) {
                let cause = format!("{port} is also the value of \"{other}\"");
                return Err(invalid(key, cause, "choose different ports"));
            }
        }
        self.validate_metrics_port()
    }

    fn validate_metrics_port(&self) -> Result<(), Problem> {
        const KEY: &str = "metrics_port";
        match self.metrics_port {
            Some(0) => Err(invalid(KEY, "0 is not a valid port", "write 1 to 65535")),
            Some(port) if self.http.is_some_and(|http| http.port() == port) => {
                let cause = format!("{port} is also the port in \"http\"");
                Err(invalid(KEY, cause, "choose different ports"))
            }
            _ => Ok(()),
        }
    }

    fn validate_gossip(&self) -> Result<(), Problem> {
        if !(1..=feature_types::members::MAX_ELECTORS).contains(&self.electors.len()) {
            let cause = format!("there are {} electors", self.electors.len());
            let remedy = "list 1, 3 or 5 nodes, the same on all nodes";
            return Err(invalid("electors", cause, remedy));
        }
        for elector in &self.electors {
            host::parse(elector).map_err(|error| {
                let remedy = r#"write addresses or names, as in ["192.0.2.1", "[2001:db8::2]:7946", "node3"]"#;
                invalid("electors", format!("{elector:?} {error}"), remedy)
            })?;
        }
        self.validate_gossip_keys()
    }

    /// Rejects secrets that can be guessed.
    fn validate_gossip_keys(&self) -> Result<(), Problem> {
        if self.keys.is_empty() {
            let remedy = "set at least one secret, the same on all nodes, for example from `head -c 32 /dev/urandom | base64`";
            return Err(invalid("keys", "the list is empty", remedy));
        }
        let lengths = self.keys.iter().map(|key| key.reveal().len());
        if let Some(length) = lengths.min().filter(|length| *length < MIN_SECRET_LENGTH) {
            let cause = format!("a secret of {length} characters is too short");
            return Err(invalid("keys", cause, "use at least 16 characters"));
        }
        const NEW_SECRET: &str = "create a new one with `head -c 32 /dev/urandom | base64`";
        let mut secrets = self.keys.iter().map(Secret::reveal);
        if secrets.clone().any(|secret| secret == EXAMPLE_SECRET) {
            let cause = "the secret of the example configuration is public";
            return Err(invalid("keys", cause, NEW_SECRET));
        }
        let different = |secret: &str| secret.chars().collect::<BTreeSet<_>>().len();
        if secrets.any(|secret| different(secret) < MIN_DIFFERENT_CHARACTERS) {
            let cause = "a secret has fewer than 8 different characters and can be guessed";
            return Err(invalid("keys", cause, NEW_SECRET));
        }
        Ok(())
    }

    fn validate_etcd(&self) -> Result<(), Problem> {
        self.validate_etcd_endpoints()?;
        self.validate_etcd_prefix()?;
        require_both_or_neither(
            ("etcd_certificate", &self.etcd_certificate),
            ("etcd_key", &self.etcd_key),
        )?;
        require_both_or_neither(
            ("etcd_user", &self.etcd_user),
            ("etcd_password", &self.etcd_password),
        )
    }

    fn validate_etcd_endpoints(&self) -> Result<(), Problem> {
        const ENDPOINTS: &str = "etcd_endpoints";
        const EXAMPLE: &str =
            "write the client URLs of the members, for example [\"https://192.0.2.1:2379\"]";
        if self.etcd_endpoints.is_empty() {
            return Err(invalid(ENDPOINTS, "the list is empty", EXAMPLE));
        }
        for endpoint in &self.etcd_endpoints {
            // `None` for anything but a URL with a host and without a path, which the last arm
            // below reports.
            let uri = endpoint.parse::<Uri>().ok().filter(|uri| {
                let has_path = uri.path_and_query().is_some_and(|path| path != "/");
                uri.authority().is_some() && !has_path
            });
            match uri.as_ref().and_then(Uri::scheme_str) {
                Some("http") => {}
                Some("https") if self.etcd_ca.is_some() => {}
                Some("https") => {
                    let cause = format!("it is not set, but {endpoint} requires it");
                    let remedy = "set it to the file with etcd's CA certificate";
                    return Err(invalid("etcd_ca", cause, remedy));
                }
                _ => {
                    let cause = format!("{endpoint:?} is not a client URL");
                    return Err(invalid(ENDPOINTS, cause, EXAMPLE));
                }
            }
        }
        Ok(())
    }

    fn validate_etcd_prefix(&self) -> Result<(), Problem> {
        let prefix = &self.etcd_prefix;
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._/".contains(c);
        if prefix.is_empty() || prefix.ends_with('/') || !prefix.chars().all(is_allowed) {
            let cause = format!("{prefix:?} is not a valid prefix");
            let remedy = r#"use letters, digits, "-", ".", "_" and "/", without "/" at the end"#;
            return Err(invalid("etcd_prefix", cause, remedy));
        }
        Ok(())
    }

    /// Checks the keys that a node needs to claim node CIDRs, with gossip or etcd.
    fn validate_claims(&self) -> Result<(), Problem> {
        if self.cluster_cidrs.is_empty() {
            let remedy = "set the range for pod addresses, for example [\"10.32.0.0/12\"]";
            return Err(invalid("cluster_cidrs", "the list is empty", remedy));
        }
        if self.quarantine_seconds < MIN_QUARANTINE_SECONDS {
            let cause = format!(
                "{} is too short to distinguish a failed node from a slow one",
                self.quarantine_seconds
            );
            return Err(invalid("quarantine_seconds", cause, "write 60 or more"));
        }
        Ok(())
    }

    /// Checks that the cluster CIDR does not overlap networks that this host reaches by other
    /// means.
    ///
    /// # Errors
    /// The first overlap with an underlay address or with a route that is not ours.
    pub fn validate_for_host(
        &self,
        endpoints: &[IpAddr],
        routes: &[IpNetwork],
    ) -> Result<(), Problem> {
        const REMEDY: &str = "choose another range";
        for range in &self.cluster_cidrs {
            if let Some(endpoint) = endpoints.iter().find(|endpoint| range.contains(**endpoint)) {
                let cause = format!("{range} contains this node's underlay address {endpoint}");
                return Err(invalid("cluster_cidrs", cause, REMEDY));
            }
            // A route to a larger network, such as 10.0.0.0/8, does not conflict: the pod routes
            // are more specific.
            let inside = routes.iter().find(|route| contains(*range, **route));
            if let Some(route) = inside {
                let cause = format!("{range} contains {route}, to which this host has a route");
                return Err(invalid("cluster_cidrs", cause, REMEDY));
            }
        }
        Ok(())
    }
}

/// Checks two keys that belong together, each given as its name and its value. The error names the
/// missing one.
fn require_both_or_neither<A, B>(
    (first, first_value): (&str, &Option<A>),
    (second, second_value): (&str, &Option<B>),
) -> Result<(), Problem> {
    let missing = match (first_value, second_value) {
        (Some(_), None) => second,
        (None, Some(_)) => first,
        _ => return Ok(()),
    };
    let cause = format!("\"{first}\" and \"{second}\" belong together");
    Err(invalid(missing, cause, "set both or neither"))
}

pub(super) fn check_host_bits(key: &str, range: IpNetwork) -> Result<(), Problem> {
    if range.ip() != range.network() {
        let remedy = format!("write {}/{}", range.network(), range.prefix());
        return Err(invalid(key, format!("{range} has host bits"), remedy));
    }
    Ok(())
}

/// Checks the interface name in `key`. In addition to CNI's rules, the kernel reserves `all` and
/// `default` for sysctl directories, and replaces `%d` with a number.
pub(super) fn check_interface_name(key: &str, name: &str) -> Result<(), Problem> {
    let is_special = ["all", "default"].contains(&name) || name.contains(['%', '\0']);
    if is_special || cni::check_interface_name(name).is_err() {
        let cause = format!("{name:?} is not a valid interface name");
        let remedy = r#"use 1 to 15 letters, digits, "-", "." and "_""#;
        return Err(invalid(key, cause, remedy));
    }
    Ok(())
}

pub(super) fn invalid(key: &str, cause: impl ToString, remedy: impl Into<String>) -> Problem {
    Problem::new(format!("\"{key}\""), cause).with_remedy(remedy)
}
