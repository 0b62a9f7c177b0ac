//! The conflist. A container runtime considers the node's network ready as soon as it exists, so it
//! is written last.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use cni::files::{self, Durability};
use ipnetwork::IpNetwork;
use itertools::Itertools;
use netlink::sysctl;
use node_api::config::{Config, FastPath, IngressPolicy, MembershipKind, SOCKET, SourceExemption};
use node_api::{Problem, gateway, same_family};
use node_host::conflists::routes_via_gateway;
use node_host::forwarding::bridge_netfilter;
use serde_json::{Value, json};
use tracing::debug;

use super::status_file::StatusFile;
use super::{bridge, foreign_plugins};

const TEMPORARY_DIRECTORY: &str = ".heddle";

#[derive(Clone, Debug)]
pub struct Conflist {
    directory: PathBuf,
    path: PathBuf,
    /// The name under which release 0.2.0 has hidden the file from the runtime.
    disabled_path: PathBuf,
    network: String,
    bridge: String,
    status_file: PathBuf,
    ingress_policy: Option<IngressPolicy>,
    cluster_cidrs: Vec<IpNetwork>,
    reserved_addresses: u16,
    /// The socket of the daemon, if it enforces NetworkPolicies.
    policy_socket: Option<PathBuf>,
    /// The socket of the daemon, if it isolates networks.
    network_socket: Option<PathBuf>,
    /// UDP and TCP ports of the daemon, as `portmap` expects them.
    reserved_ports: Vec<String>,
    has_fast_path: bool,
    has_services: bool,
    is_on_kubernetes: bool,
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
            is_on_kubernetes: config.membership == MembershipKind::Kubernetes,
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

    pub fn path(&self) -> PathBuf {
        self.path.clone()
    }

    pub fn exists(&self) -> bool {
        self.path().is_file()
    }

    /// Whether the file has the content for these pod CIDRs and this MTU, in any layout.
    pub(super) fn is_current(&self, pod_cidrs: &[IpNetwork], mtu: u32) -> bool {
        // Runtimes cannot read a file with a byte order mark, so this parser must not skip it.
        // A missing, unreadable or damaged file is not current, so it is written again.
        let Ok(bytes) = files::read(&self.path()) else {
            return false;
        };
        let Ok(old) = serde_json::from_slice::<Value>(&bytes) else {
            return false;
        };
        // The old content is an input too, because the plugins that other programs have added stay.
        old == self.render(pod_cidrs, mtu, &old)
    }

    /// Whether neither the configuration nor another program has added a plugin.
    pub(super) fn has_only_own_plugins(&self) -> bool {
        // `foreign_plugins::of` leaves out the configured plugins in its second argument, and here
        // there are none.
        self.chained_plugins.is_empty() && foreign_plugins::of(&self.stored(), &[]).is_empty()
    }

    /// Writes the conflist for these pod CIDRs and this MTU, and waits for the disk.
    ///
    /// # Errors
    /// If the file cannot be written, or if there are pods with addresses from other CIDRs: a new
    /// gateway address on the bridge would interrupt their connections.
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

    /// Deletes the bridge if it was made for other pod CIDRs than these.
    ///
    /// # Errors
    /// If the bridge still has pods.
    pub(super) fn delete_outdated_bridge(&self, pod_cidrs: &[IpNetwork]) -> Result<(), Problem> {
        let mut old = self.cidrs_of(&self.stored());
        if old.is_empty() {
            // `kubeadm reset` advises deleting the conflist.
            old = bridge::subnets(&self.bridge)?;
            if old.iter().any(|cidr| pod_cidrs.contains(cidr)) && bridge::has_pods(&self.bridge)? {
                return Ok(());
            }
        }
        if old.iter().any(|old| replaces(pod_cidrs, *old)) {
            bridge::delete(&self.bridge, &old, pod_cidrs)?;
        }
        Ok(())
    }

    /// The pod CIDRs of the file that these replace. Running pods are not affected by a family that
    /// is added or removed.
    pub(super) fn replaced_cidrs(&self, pod_cidrs: &[IpNetwork]) -> Vec<IpNetwork> {
        let mut old = self.cidrs_of(&self.stored());
        old.retain(|old| replaces(pod_cidrs, *old));
        old
    }

    /// The content of the file; `null` if it is missing or unusable.
    fn stored(&self) -> Value {
        read(&self.path()).unwrap_or_default()
    }

    /// Replaces the file atomically.
    ///
    /// containerd reads its configuration again whenever a file in the directory is written,
    /// renamed or removed, and logs an error if there is no complete one. It ignores files that are
    /// moved into the directory. So the file is written in a subdirectory, which is removed when
    /// the file is in its place.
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
    pub fn reveal(&self) -> Result<(), Problem> {
        if self.exists() || read(&self.disabled_path).is_none() {
            return Ok(());
        }
        fs::rename(&self.disabled_path, self.path()).map_err(|error| {
            Problem::new(
                self.path().display(),
                format!("cannot rename the conflist: {error}"),
            )
        })
    }

    /// Deletes the conflist if the daemon has written it. Returns whether there was one.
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

    /// The conflist for these pod CIDRs and this MTU. The foreign plugins of the `old` conflist
    /// stay at the end.
    fn render(&self, pod_cidrs: &[IpNetwork], mtu: u32, old: &Value) -> Value {
        let mut plugins = vec![
            self.bridge_plugin(pod_cidrs, mtu, old),
            json!({
                "type": "heddle-portmap",
                "capabilities": {"portMappings": true},
                "snat": true,
                "reservedPorts": self.reserved_ports,
            }),
            json!({"type": "heddle-bandwidth", "capabilities": {"bandwidth": true}}),
        ];
        if let Some(policy) = self.ingress_policy {
            plugins.push(json!({
                "type": "heddle-firewall",
                "ingressPolicy": policy,
                "clusterCIDRs": self.cluster_cidrs,
            }));
        }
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

    /// The configuration of `heddle-bridge`, the first plugin of the list.
    fn bridge_plugin(&self, pod_cidrs: &[IpNetwork], mtu: u32, old: &Value) -> Value {
        // No `ipMasq`: the daemon masquerades, because it knows the CIDRs of the cluster.
        let mut plugin = json!({
            "type": "heddle-bridge",
            "bridge": self.bridge,
            "isDefaultGateway": true,
            "hairpinMode": true,
            "sourceCheck": self.source_check,
            "macFromAddress": true,
            "multicastSnooping": self.has_multicast,
            // Without port isolation, frames between pods of this node bypass netfilter.
            "portIsolation": self.ingress_policy == Some(IngressPolicy::Isolated),
            "mtu": mtu,
            "statusFile": self.status_file,
            "ipam": self.ipam(pod_cidrs),
        });
        if self.has_fast_path {
            // The programs of the fast path need the qdisc `clsact`, and adding it to the link of a
            // running pod would drop packets. The capability tells the plugin of a pod's egress
            // limit, which conflicts with that qdisc.
            plugin["clsact"] = json!(true);
            plugin["capabilities"]["bandwidth"] = json!(true);
        }
        if let Some(domain) = &self.names_domain {
            let gateways = pod_cidrs.iter().map(|cidr| gateway(*cidr)).collect_vec();
            plugin["dns"] = json!({"nameservers": gateways, "search": [domain]});
            plugin["searchNamespace"] = json!(true);
            plugin["capabilities"]["aliases"] = json!(true);
        }
        if self.source_check && self.source_check_required_by.is_none() {
            plugin["sourceCheckOptional"] = json!(true);
        }
        if self.source_check && !self.source_exemptions.is_empty() {
            plugin["sourceExemptions"] = json!(self.source_exemptions);
            plugin["capabilities"]["io.kubernetes.cri.pod-annotations"] = json!(true);
        }
        if let Some(socket) = &self.network_socket {
            plugin["networkSocket"] = json!(socket);
        }
        // `policySocket` implies `subnetViaGateway`.
        if let Some(socket) = &self.policy_socket {
            plugin["policySocket"] = json!(socket);
        } else if self.has_services || self.routes_for_kube_proxy(pod_cidrs, old) {
            // Replies from an endpoint on the same bridge have to pass NAT.
            plugin["subnetViaGateway"] = json!(true);
        }
        plugin
    }

    /// Whether pods send all packets to the gateway, because kube-proxy's rules see no bridged
    /// ones.
    ///
    /// This never begins beside running pods. Netfilter would see only one direction of their
    /// connections with new pods, and kube-proxy drops such packets as invalid.
    fn routes_for_kube_proxy(&self, pod_cidrs: &[IpNetwork], old: &Value) -> bool {
        let is_filtered = |cidr: &IpNetwork| {
            sysctl::get(bridge_netfilter(cidr.ip())).is_ok_and(|value| value == "1")
        };
        if !self.is_on_kubernetes || pod_cidrs.iter().all(is_filtered) {
            return false;
        }
        routes_via_gateway(old) || matches!(bridge::has_pods(&self.bridge), Ok(false))
    }

    /// The configuration of `heddle-host-local`, which assigns the addresses of these pod CIDRs.
    fn ipam(&self, pod_cidrs: &[IpNetwork]) -> Value {
        let ranges: Vec<Value> = pod_cidrs
            .iter()
            .map(|cidr| json!([{"subnet": cidr.to_string()}]))
            .collect();
        // Pods get a route to each cluster CIDR that is larger than their own subnet, because
        // another interface of the pod may get its default route, for example from Multus or a VPN
        // client.
        let needs_route =
            |range: &&IpNetwork| same_family(pod_cidrs, **range).is_some_and(|own| own != **range);
        let routes: Vec<Value> = self
            .cluster_cidrs
            .iter()
            .filter(needs_route)
            .map(|range| json!({"dst": range}))
            .collect();
        let mut ipam = json!({"type": "heddle-host-local", "ranges": ranges, "routes": routes});
        if self.reserved_addresses > 0 {
            ipam["reservedAddresses"] = json!(self.reserved_addresses);
        }
        if self.stores_names {
            ipam["storeNames"] = json!(true);
        }
        ipam
    }

    /// The pod CIDRs in a conflist that the daemon has written; none for other files.
    fn cidrs_of(&self, conflist: &Value) -> Vec<IpNetwork> {
        let bridge = &conflist["plugins"][0];
        if conflist["name"] != *self.network || bridge["type"] != "heddle-bridge" {
            return Vec::new();
        }
        // `Self::ipam` writes one set of ranges for each pod CIDR, with a single range in it.
        let sets = bridge["ipam"]["ranges"].as_array().into_iter().flatten();
        let subnets = sets.filter_map(|set| set[0]["subnet"].as_str());
        // The daemon writes only valid subnets, so any other is not one of its pod CIDRs.
        subnets.filter_map(|subnet| subnet.parse().ok()).collect()
    }
}

fn replaces(new: &[IpNetwork], old: IpNetwork) -> bool {
    same_family(new, old).is_some_and(|new| new != old)
}

/// The content of a conflist; `None` if the file is missing, or as useless to a runtime as a
/// missing one.
fn read(path: &Path) -> Option<Value> {
    let parsed = files::read_text(path)
        .and_then(|text| serde_json::from_str(&text).map_err(io::Error::from));
    match parsed {
        Ok(conflist) => Some(conflist),
        Err(error) if files::is_missing(&error) => None,
        Err(error) => {
            debug!(file = %path.display(), %error, "cannot read the conflist");
            None
        }
    }
}

fn remove_file(path: &Path) -> Result<(), Problem> {
    fs::remove_file(path).map_err(|error| {
        Problem::new(
            path.display(),
            format!("cannot delete the conflist: {error}"),
        )
    })
}

/// The ports of the daemon, in the form `8472/udp` that `portmap` expects.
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
