//! Values that cannot work as intended, but don't prevent the daemon from starting. `heddle config
//! check` rejects them. The daemon only reports them, so that an upgrade doesn't stop a node that
//! is already running with such a value.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

use http::Uri;
use ipnetwork::IpNetwork;

use super::host::{self, Host};
use super::validate::{check_interface_name, invalid};
use super::{Config, MembershipKind, SOCKET};
use crate::names::{DEVICES, TUNNELS};
use crate::view::validate_pod_cidr;
use crate::{Problem, contains};

/// `NAME_MAX`, because the lease directory is named after the network.
const MAX_NETWORK_LENGTH: usize = 255;
/// The size of `sun_path` without the terminating null byte (unix(7)).
const MAX_SOCKET_PATH_LENGTH: usize = 107;
/// Longer times overflow when they are added to a clock.
const MAX_SECONDS: u64 = 1 << 62;
/// `MaxLeaseTTL` of etcd.
const MAX_LEASE_SECONDS: u64 = 9_000_000_000;

impl Config {
    /// Checks a valid configuration for values that cannot work as intended.
    ///
    /// # Errors
    /// The first such value.
    pub fn check_mistakes(&self) -> Result<(), Problem> {
        self.check_each_key().map_err(super::shorten)
    }

    fn check_each_key(&self) -> Result<(), Problem> {
        self.check_underlay()?;
        self.check_interfaces()?;
        self.check_ranges()?;
        self.check_limits()?;
        self.check_tunnels()?;
        self.check_http()?;
        self.check_directories()?;
        match self.membership {
            MembershipKind::Gossip => self.check_electors(),
            MembershipKind::Etcd => self.check_etcd(),
            MembershipKind::Static | MembershipKind::Kubernetes => Ok(()),
        }
    }

    /// Checks `underlay` if it is an address or a range, or looks like a mistyped one.
    fn check_underlay(&self) -> Result<(), Problem> {
        let Some(value) = &self.underlay else {
            return Ok(());
        };
        let is_for_pods = |network| self.cluster_cidrs.iter().any(|it| contains(*it, network));
        let is_dotted_quad = value.starts_with(char::is_numeric) && value.matches('.').count() >= 3;
        let looks_like_address = value.contains('/') || value.contains("::") || is_dotted_quad;
        let cause = match self.underlay_network() {
            None if looks_like_address => "is not a valid address or range",
            Some(network) if !has_node_addresses(network) => "is not reachable for other nodes",
            Some(network) if is_for_pods(network) => "is inside \"cluster_cidrs\"",
            _ => return Ok(()),
        };
        let remedy = "use an interface or address that `ip address` shows, or a range such as 192.168.0.0/16";
        Err(invalid("underlay", format!("{value:?} {cause}"), remedy))
    }

    fn check_interfaces(&self) -> Result<(), Problem> {
        let underlay = self.underlay_interface().map(|name| ("underlay", name));
        let previous = self
            .previous_devices
            .iter()
            .map(|name| ("previous_devices", name.as_str()));
        let bridge = ("bridge", self.bridge.as_str());
        for (key, name) in underlay.into_iter().chain(previous).chain([bridge]) {
            check_interface_name(key, name)?;
            let cause = if name.parse::<IpAddr>().is_ok() {
                "is an address"
            } else if name.contains([',', '*']) {
                "is a list or a pattern"
            } else if name == "lo" {
                "is the loopback interface"
            } else if DEVICES.iter().chain(&TUNNELS).any(|own| *own == name) {
                "is a device that the daemon creates"
            } else if key == "previous_devices"
                && (name == self.bridge || self.underlay_interface() == Some(name))
            {
                "is not a VXLAN device, but the value of \"bridge\" or \"underlay\""
            } else {
                continue;
            };
            let remedy = "use the name of one interface, as `ip link` shows it";
            return Err(invalid(key, format!("{name:?} {cause}"), remedy));
        }
        Ok(())
    }

    fn check_ranges(&self) -> Result<(), Problem> {
        let mut ranges = self.cluster_cidrs.iter();
        // Without cluster CIDRs to compare with, `validate_pod_cidr` checks only that a range has
        // unicast addresses.
        if let Some(range) = ranges.find(|range| validate_pod_cidr(**range, &[]).is_err()) {
            let cause = format!("pods cannot have the addresses of {range}");
            let remedy = "use a private range, such as 10.32.0.0/12 or fd00:32::/48";
            return Err(invalid("cluster_cidrs", cause, remedy));
        }
        for (key, prefix, address_bits, remedy) in [
            ("node_prefix_v4", self.node_prefix_v4, 32, "write 16 to 30"),
            (
                "node_prefix_v6",
                self.node_prefix_v6,
                128,
                "write 48 to 120",
            ),
        ] {
            if prefix > address_bits {
                return Err(invalid(
                    key,
                    format!("{prefix} is not a prefix length"),
                    remedy,
                ));
            }
        }
        Ok(())
    }

    fn check_limits(&self) -> Result<(), Problem> {
        if self.network.len() > MAX_NETWORK_LENGTH {
            let cause = format!("the name has {} characters", self.network.len());
            return Err(invalid("network", cause, "use at most 255"));
        }
        // With etcd, the quarantine is the lifetime of a lease.
        let max_quarantine = match self.membership {
            MembershipKind::Etcd => MAX_LEASE_SECONDS,
            _ => MAX_SECONDS,
        };
        for (key, seconds, max) in [
            ("grace_seconds", self.grace_seconds, MAX_SECONDS),
            (
                "quarantine_seconds",
                self.quarantine_seconds,
                max_quarantine,
            ),
        ] {
            if seconds > max {
                let remedy = "use a shorter time, such as 3153600000 for 100 years";
                return Err(invalid(key, format!("{seconds} is too long"), remedy));
            }
        }
        Ok(())
    }

    /// Checks that `wireguard_port` is valid. If a setting forces all traffic to be encrypted, also
    /// checks that no other setting keeps WireGuard from starting.
    fn check_tunnels(&self) -> Result<(), Problem> {
        if self.wireguard_port == 0 {
            let cause = "0 is not a valid port";
            return Err(invalid("wireguard_port", cause, "write 1 to 65535"));
        }
        let Some((cause, obstacle)) = self.exposing_setting().zip(self.tunnel_obstacle(false))
        else {
            return Ok(());
        };
        Err(invalid(
            "encryption",
            format!("all traffic needs WireGuard because {cause}, but {obstacle}"),
            "change one of these settings",
        ))
    }

    fn check_http(&self) -> Result<(), Problem> {
        let Some(http) = self.http else {
            return Ok(());
        };
        if let Err(error) = host::parse(&http.to_string()) {
            let remedy = "write it as in http = \"127.0.0.1:9946\"";
            return Err(invalid("http", format!("\"{http}\" {error}"), remedy));
        }
        Ok(())
    }

    fn check_directories(&self) -> Result<(), Problem> {
        for (key, path) in [
            ("state_dir", &self.state_dir),
            ("run_dir", &self.run_dir),
            ("cni_conf_dir", &self.cni_conf_dir),
            ("sysctl_dir", &self.sysctl_dir),
        ] {
            let existing = path.ancestors().find(|path| path.exists());
            if !path.is_absolute() || path.as_os_str().as_encoded_bytes().contains(&0) {
                return Err(not_absolute(key, path));
            } else if let Some(file) = existing.filter(|path| !path.is_dir()) {
                return Err(invalid(
                    key,
                    format!("{file:?} is not a directory"),
                    "use the path of a directory",
                ));
            }
        }
        if self.run_dir.join(SOCKET).as_os_str().len() > MAX_SOCKET_PATH_LENGTH {
            let cause = format!("{:?} is too long for the path of a socket", self.run_dir);
            return Err(invalid("run_dir", cause, "use at most 95 bytes"));
        }
        for (key, path) in [("state_dir", &self.state_dir), ("run_dir", &self.run_dir)] {
            if *path == self.cni_conf_dir {
                let cause = format!(
                    "{path:?} is also \"cni_conf_dir\", where runtimes read each JSON file as a network"
                );
                return Err(invalid(key, cause, "choose different directories"));
            }
        }
        if self.sysctl_dir.exists() && !self.sysctl_dir.join("net").is_dir() {
            let cause = format!("{:?} has no directory \"net\"", self.sysctl_dir);
            return Err(invalid(
                "sysctl_dir",
                cause,
                "write \"/proc/sys\", or the path where it is mounted",
            ));
        }
        Ok(())
    }

    fn check_electors(&self) -> Result<(), Problem> {
        let mut seen = BTreeSet::new();
        for elector in &self.electors {
            // The validation has already rejected an elector that does not parse.
            let Ok((host, port)) = host::parse(elector) else {
                continue;
            };
            if let Host::Address(ip) = host {
                self.check_elector_address(elector, ip)?;
            }
            let is_new = seen.insert((host, port.unwrap_or(self.gossip_port)));
            if !is_new {
                return Err(invalid_elector(
                    elector,
                    "occurs twice",
                    "name each elector once",
                ));
            }
        }
        Ok(())
    }

    /// Checks that `ip`, parsed from the entry `elector`, can be a node's address.
    fn check_elector_address(&self, elector: &str, ip: IpAddr) -> Result<(), Problem> {
        if ip.is_unspecified() {
            return Err(invalid_elector(
                elector,
                "is not the address of a host",
                "use the address of a node",
            ));
        }
        let is_link_local = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
        let has_scope = elector.contains('%');
        if is_link_local && !has_scope {
            return Err(invalid_elector(
                elector,
                "is a link-local address",
                "use another address of that node",
            ));
        }
        if self.cluster_cidrs.iter().any(|range| range.contains(ip)) {
            return Err(invalid_elector(
                elector,
                "is within \"cluster_cidrs\", the range of the pods",
                "use the address of a node, or choose another range",
            ));
        }
        Ok(())
    }

    fn check_etcd(&self) -> Result<(), Problem> {
        let url_remedy = "write each URL as in \"https://192.0.2.1:2379\"";
        for endpoint in &self.etcd_endpoints {
            let uri = endpoint
                .parse::<Uri>()
                .map_err(|error| invalid("etcd_endpoints", error.to_string(), url_remedy))?;
            let authority = uri.authority().map_or("", |authority| authority.as_str());
            if authority.contains('@') {
                let remedy = "put them in \"etcd_user\" and \"etcd_password\"";
                return Err(invalid(
                    "etcd_endpoints",
                    "a URL contains credentials",
                    remedy,
                ));
            }
            host::parse(authority).map_err(|error| {
                invalid(
                    "etcd_endpoints",
                    format!("the host in {endpoint:?} {error}"),
                    url_remedy,
                )
            })?;
        }
        if self.etcd_user.as_deref() == Some("") {
            return Err(invalid(
                "etcd_user",
                "it is empty",
                "write the name of a user, or remove it and \"etcd_password\"",
            ));
        }
        Ok(())
    }

    /// The files that the membership source reads, each with its key.
    pub fn membership_files(&self) -> Vec<(&'static str, &Path)> {
        let files = match self.membership {
            MembershipKind::Etcd => vec![
                ("etcd_ca", self.etcd_ca.as_deref()),
                ("etcd_certificate", self.etcd_certificate.as_deref()),
                ("etcd_key", self.etcd_key.as_deref()),
            ],
            MembershipKind::Kubernetes => vec![("kubeconfig", self.kubeconfig.as_deref())],
            MembershipKind::Static => vec![("nodes_file", Some(&*self.nodes_file))],
            MembershipKind::Gossip => Vec::new(),
        };
        let files = files.into_iter();
        files.filter_map(|(key, file)| Some((key, file?))).collect()
    }

    /// Warns about the first of [`Self::membership_files`] that does not exist. This is not an
    /// error: the file may be created later, or exist only on the node.
    ///
    /// # Errors
    /// If its path is relative, so that it does not name the intended file anywhere.
    pub fn missing_file(&self) -> Result<Option<Problem>, Problem> {
        let mut files = self.membership_files().into_iter();
        match files.find(|(_, path)| !path.exists()) {
            Some((key, path)) if path.is_relative() => Err(not_absolute(key, path)),
            Some((key, path)) => {
                let cause = format!("{path:?} does not exist, so its content was not checked");
                Ok(Some(invalid(
                    key,
                    cause,
                    "create it before the daemon starts",
                )))
            }
            None => Ok(None),
        }
    }
}

fn invalid_elector(elector: &str, cause: &str, remedy: &str) -> Problem {
    invalid("electors", format!("{elector:?} {cause}"), remedy)
}

fn not_absolute(key: &str, path: &Path) -> Problem {
    let cause = format!("{path:?} is not an absolute path");
    invalid(
        key,
        cause,
        "start it with \"/\", without \"~\" and variables",
    )
}

/// Whether a range can contain an address at which other hosts reach a node. True for 0.0.0.0/0 and
/// ::/0.
fn has_node_addresses(network: IpNetwork) -> bool {
    let ip = network.ip();
    let is_link_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    let is_special = ip.is_unspecified() || ip.is_loopback() || ip.is_multicast() || is_link_local;
    network.prefix() == 0 || !is_special
}
