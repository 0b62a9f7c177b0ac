//! The conflist. A container runtime considers the node's network ready as soon as it exists, so it is written last.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use cni::files::{self, Durability};
use cni::identity;
use ipnetwork::IpNetwork;
use itertools::Itertools;
use netlink::{Handle, features, link};
use node_api::config::{Config, FastPath, IngressPolicy, SOCKET, SourceExemption};
use node_api::{Problem, gateway, same_family};
use node_host::is_pod_port;
use serde_json::{Value, json};
use tracing::warn;

use super::foreign_plugins;
use super::status_file::StatusFile;

const TEMPORARY_DIRECTORY: &str = ".heddle";
/// The number of pods that a message lists.
const LISTED_PODS: usize = 5;

/// The conflist of this node.
#[derive(Clone, Debug)]
pub struct Conflist {
    directory: PathBuf,
    path: PathBuf,
    disabled_path: PathBuf,
    network: String,
    bridge: String,
    status_file: PathBuf,
    ingress_policy: Option<IngressPolicy>,
    cluster_cidrs: Vec<IpNetwork>,
    reserved_addresses: u16,
    /// The socket of the daemon, if it enforces NetworkPolicies.
    policy_socket: Option<PathBuf>,
    /// The same, if it isolates networks.
    network_socket: Option<PathBuf>,
    /// UDP and TCP ports of the daemon, as `portmap` expects them.
    reserved_ports: Vec<String>,
    has_fast_path: bool,
    has_services: bool,
    has_multicast: bool,
    /// The domain of the names of containers, if the daemon resolves them.
    names_domain: Option<String>,
    /// Whether `host-local` stores names beside its leases, for DNS or for flows.
    stores_names: bool,
    source_check: bool,
    /// The key because of which no pod starts without the source check.
    source_check_required_by: Option<&'static str>,
    source_exemptions: Vec<SourceExemption>,
    chained_plugins: Vec<Value>,
}

impl Conflist {
    /// The conflist in the configured `cni_conf_dir`.
    pub fn new(config: &Config) -> Self {
        Self {
            directory: config.cni_conf_dir.clone(),
            path: config.conflist_path(),
            disabled_path: config.disabled_conflist_path(),
            network: config.network.clone(),
            bridge: config.bridge.clone(),
            status_file: StatusFile::new(config).path().clone(),
            ingress_policy: config.ingress_policy,
            cluster_cidrs: config.cluster_cidrs.clone(),
            reserved_addresses: config.reserved_addresses,
            policy_socket: config.network_policy.then(|| config.run_dir.join(SOCKET)),
            network_socket: config.names.then(|| config.run_dir.join(SOCKET)),
            reserved_ports: reserved_ports(config),
            has_fast_path: config.fast_path != FastPath::Off,
            has_services: config.services,
            has_multicast: config.multicast,
            names_domain: config.names.then(|| config.names_domain.clone()),
            stores_names: config.names || (config.flow_history && !config.network_policy),
            source_check: config.source_check,
            source_check_required_by: config.source_check_required_by(),
            source_exemptions: config.source_exemptions.clone(),
            chained_plugins: config
                .chained_plugins
                .iter()
                .cloned()
                .map(Value::Object)
                .collect(),
        }
    }

    /// Its path.
    pub fn path(&self) -> PathBuf {
        self.path.clone()
    }

    /// Whether the file exists.
    pub fn exists(&self) -> bool {
        self.path().is_file()
    }

    /// Whether the file has the content for these pod CIDRs and this MTU, in any layout.
    pub(super) fn is_current(&self, pod_cidrs: &[IpNetwork], mtu: u32) -> bool {
        // Runtimes cannot read a file with a byte order mark, so this parser must not skip it.
        let bytes = files::read(&self.path()).unwrap_or_default();
        serde_json::from_slice(&bytes)
            .is_ok_and(|old: Value| old == self.render(pod_cidrs, mtu, &old))
    }

    /// Whether neither the configuration nor another program has added a plugin.
    pub(super) fn has_only_own_plugins(&self) -> bool {
        self.chained_plugins.is_empty()
            && foreign_plugins::of(&self.stored(), &[])
                .into_iter()
                .next()
                .is_none()
    }

    /// Writes the conflist for these pod CIDRs and this MTU, and waits for the disk.
    ///
    /// # Errors
    /// If the file cannot be written, or if there are pods with addresses from other CIDRs: a new gateway address on the
    /// bridge would interrupt their connections.
    pub fn write(&self, pod_cidrs: &[IpNetwork], mtu: u32) -> Result<(), Problem> {
        let path = self.path();
        let old = self.stored();
        let content = format!("{:#}\n", self.render(pod_cidrs, mtu, &old));
        self.delete_outdated_bridge(pod_cidrs)?;
        let failed = |error: io::Error| {
            Problem::new(
                path.display(),
                format!("cannot write the conflist: {error}"),
            )
        };
        fs::create_dir_all(&self.directory).map_err(failed)?;
        self.replace(&content).map_err(failed)?;
        Ok(())
    }

    /// Deletes the bridge if the conflist has other pod CIDRs than these.
    ///
    /// # Errors
    /// If it still has pods.
    pub(super) fn delete_outdated_bridge(&self, pod_cidrs: &[IpNetwork]) -> Result<(), Problem> {
        if self.has_other_cidrs(pod_cidrs) {
            self.delete_bridge(&self.cidrs_of(&self.stored()), pod_cidrs)?;
        }
        Ok(())
    }

    /// Whether one of these pod CIDRs replaces one of the file. Running pods are not affected by a family that is added or removed.
    pub(super) fn has_other_cidrs(&self, pod_cidrs: &[IpNetwork]) -> bool {
        let is_replaced =
            |old: &IpNetwork| same_family(pod_cidrs, *old).is_some_and(|new| new != *old);
        self.cidrs_of(&self.stored()).iter().any(is_replaced)
    }

    /// The content of the file.
    fn stored(&self) -> Value {
        read(&self.path()).unwrap_or_default()
    }

    /// Runtimes discard the warnings of plugins, so the daemon logs this one. The probe blocks for an RCU grace period.
    pub(super) fn warn_without_bridge_filter(&self) {
        if !self.source_check || !matches!(features::has_bridge_filter(), Ok(false)) {
            return;
        }
        let feature = features::BRIDGE_FILTER.name;
        match self.source_check_required_by {
            Some(key) => warn!(
                "no pod can start: \"{key}\" requires the source check, but the kernel has no {feature}"
            ),
            None => warn!("the source check is off, because the kernel has no {feature}"),
        }
    }

    /// containerd reads its configuration again whenever a file in the directory is written, renamed or removed, and logs an error if
    /// there is no complete one. It ignores files that are moved into the directory. So the file is written in a subdirectory, which is
    /// removed when the file is in its place.
    fn replace(&self, content: &str) -> io::Result<()> {
        let directory = self.directory.join(TEMPORARY_DIRECTORY);
        fs::create_dir_all(&directory)?;
        let file = directory.join(self.path.file_name().unwrap_or_default());
        let moved = files::replace(&file, content.as_bytes(), 0o644, Durability::Fsync)
            .and_then(|()| fs::rename(&file, self.path()));
        let removed = fs::remove_dir_all(&directory);
        moved.and(removed)
    }

    /// Gives the conflist its name back if release 0.2.0 has hidden it from the runtime.
    ///
    /// # Errors
    /// If the file cannot be renamed.
    pub fn reveal(&self) -> Result<(), Problem> {
        if self.exists() || read(&self.disabled_path).is_none() {
            return Ok(());
        }
        match fs::rename(&self.disabled_path, self.path()) {
            Ok(()) => Ok(()),
            Err(error) => Err(Problem::new(
                self.path().display(),
                format!("cannot rename the conflist: {error}"),
            )),
        }
    }

    /// Deletes the conflist if the daemon has written it. Returns whether there was one.
    ///
    /// # Errors
    /// If the file cannot be deleted.
    pub fn remove(&self) -> Result<bool, Problem> {
        let mut removed = false;
        for path in [self.path(), self.disabled_path.clone()] {
            if read(&path).is_some_and(|conflist| !self.cidrs_of(&conflist).is_empty()) {
                remove_file(&path)?;
                removed = true;
            }
        }
        Ok(removed)
    }

    /// The foreign plugins of `old` stay at the end.
    fn render(&self, pod_cidrs: &[IpNetwork], mtu: u32, old: &Value) -> Value {
        let ranges: Vec<Value> = pod_cidrs
            .iter()
            .map(|cidr| json!([{"subnet": cidr.to_string()}]))
            .collect();
        // No `ipMasq`: the daemon masquerades, because it knows the CIDRs of the cluster.
        let mut plugins = vec![
            json!({
                "type": "heddle-bridge",
                "bridge": self.bridge,
                "isDefaultGateway": true,
                "hairpinMode": true,
                "sourceCheck": self.source_check,
                "macFromAddress": true,
                "multicastSnooping": self.has_multicast,
                // Without it, frames between pods of this node bypass netfilter.
                "portIsolation": self.ingress_policy == Some(IngressPolicy::Isolated),
                "mtu": mtu,
                "statusFile": self.status_file,
                "ipam": {"type": "heddle-host-local", "ranges": ranges},
            }),
            json!({
                "type": "heddle-portmap",
                "capabilities": {"portMappings": true},
                "snat": true,
                "reservedPorts": self.reserved_ports,
            }),
            json!({"type": "heddle-bandwidth", "capabilities": {"bandwidth": true}}),
        ];
        if self.has_fast_path {
            // Adding it to the link of a running pod would drop packets.
            plugins[0]["clsact"] = json!(true);
            plugins[0]["capabilities"]["bandwidth"] = json!(true);
        }
        // Another interface of the pod may get its default route, for example from Multus or a VPN client.
        let is_routed =
            |range: &&IpNetwork| same_family(pod_cidrs, **range).is_some_and(|own| own != **range);
        let routes = self.cluster_cidrs.iter().filter(is_routed);
        plugins[0]["ipam"]["routes"] = routes.map(|range| json!({"dst": range})).collect();
        if self.reserved_addresses > 0 {
            plugins[0]["ipam"]["reservedAddresses"] = json!(self.reserved_addresses);
        }
        if self.stores_names {
            plugins[0]["ipam"]["storeNames"] = json!(true);
        }
        if let Some(domain) = &self.names_domain {
            let gateways = pod_cidrs.iter().map(|cidr| gateway(*cidr)).collect_vec();
            plugins[0]["dns"] = json!({"nameservers": gateways, "search": [domain]});
            plugins[0]["capabilities"]["aliases"] = json!(true);
        }
        if self.source_check && self.source_check_required_by.is_none() {
            plugins[0]["sourceCheckOptional"] = json!(true);
        }
        if self.source_check && !self.source_exemptions.is_empty() {
            plugins[0]["sourceExemptions"] = json!(self.source_exemptions);
            plugins[0]["capabilities"]["io.kubernetes.cri.pod-annotations"] = json!(true);
        }
        if let Some(socket) = &self.network_socket {
            plugins[0]["networkSocket"] = json!(socket);
        }
        if let Some(socket) = &self.policy_socket {
            plugins[0]["policySocket"] = json!(socket);
        } else if self.has_services {
            // Replies from an endpoint on the same bridge have to pass NAT.
            plugins[0]["subnetViaGateway"] = json!(true);
        }
        plugins.extend(self.ingress_policy.map(|policy| {
            json!({
                "type": "heddle-firewall",
                "ingressPolicy": policy,
                "clusterCIDRs": self.cluster_cidrs,
            })
        }));
        plugins.extend(self.chained_plugins.iter().cloned());
        plugins.extend(foreign_plugins::of(old, &self.chained_plugins));
        let mut conflist = json!({
            "cniVersion": "1.0.0",
            "cniVersions": foreign_plugins::cni_versions(&plugins),
            "name": self.network,
            "plugins": plugins,
        });
        if !self.chained_plugins.is_empty() {
            conflist[foreign_plugins::CONFIGURED] = json!(self.chained_plugins);
        }
        conflist
    }

    /// The pod CIDRs in a conflist that the daemon has written; none for other files.
    fn cidrs_of(&self, conflist: &Value) -> Vec<IpNetwork> {
        let bridge = &conflist["plugins"][0];
        if conflist["name"] != *self.network || bridge["type"] != "heddle-bridge" {
            return Vec::new();
        }
        let sets = bridge["ipam"]["ranges"].as_array().into_iter().flatten();
        let subnets = sets.filter_map(|set| set[0]["subnet"].as_str());
        subnets.filter_map(|subnet| subnet.parse().ok()).collect()
    }

    /// Deletes the bridge with its old gateway address, unless it has pods. The plugin creates a new one.
    fn delete_bridge(&self, old: &[IpNetwork], new: &[IpNetwork]) -> Result<(), Problem> {
        let mut handle = Handle::new()?;
        let Some(bridge) = handle.link(&self.bridge)? else {
            return Ok(());
        };
        let links = handle.links()?;
        let ports = links.iter().filter(|link| is_pod_port(link, bridge.index));
        let pods: Vec<_> = ports
            .map(|port| {
                let label = port.alias.as_deref().and_then(identity::parse_label);
                label.map_or_else(
                    || port.name.clone(),
                    |(_, attachment)| attachment.container_id,
                )
            })
            .collect();
        if !pods.is_empty() {
            let cause = format!(
                "the node's pod CIDRs changed from {} to {}, but {} pods use addresses of the old ones: {}",
                old.iter().join(", "),
                new.iter().join(", "),
                pods.len(),
                pods.iter().take(LISTED_PODS).join(", ")
            );
            let remedy = "delete these pods, on Kubernetes also those of DaemonSets, which draining leaves; `heddle pods` shows their names. New pods wait until then";
            return Err(Problem::new("conflist", cause).with_remedy(remedy));
        }
        match handle.execute(vec![link::delete(bridge.index)]) {
            Err(error) if !error.is_not_found() => Err(error.into()),
            _ => Ok(()),
        }
    }
}

fn read(path: &Path) -> Option<Value> {
    serde_json::from_str(&files::read_text(path).ok()?).ok()
}

fn remove_file(path: &Path) -> Result<(), Problem> {
    fs::remove_file(path).map_err(|error| {
        Problem::new(
            path.display(),
            format!("cannot delete the conflist: {error}"),
        )
    })
}

fn reserved_ports(config: &Config) -> Vec<String> {
    let udp = [config.vxlan_port, config.gossip_port, config.probe_port];
    let tcp = [
        config.http.map(|address| address.port()),
        config.metrics_port,
    ];
    let tcp = tcp.into_iter().flatten().map(|port| format!("{port}/tcp"));
    let udp = udp
        .into_iter()
        .chain(config.wireguard_ports())
        .map(|port| format!("{port}/udp"));
    udp.chain(tcp).collect()
}
