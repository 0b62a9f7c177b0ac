//! Generates and writes the conflist. A container runtime considers the node's network ready as
//! soon as this file exists, so it is written last.

mod entries;
#[cfg(test)]
mod tests;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cni::files::{self, Durability};
use ipnetwork::IpNetwork;
use netlink::sysctl;
use node_api::config::{Config, FastPath, IngressPolicy, MembershipKind, SOCKET, SourceExemption};
use node_api::tunnels::EncryptionMode;
use node_api::{Problem, gateway, same_family};
use node_host::forwarding::bridge_netfilter;
use node_host::leases::leases;
use node_host::own_conflist::OwnConflist;
use serde_json::{Value, json};
use tracing::debug;

use self::entries::{
    Bandwidth, Bridge, Capabilities, Dns, Firewall, HostLocal, Portmap, Range, Route,
};
use super::status_file::StatusFile;
use super::{bridge, foreign_plugins};

const TEMPORARY_DIRECTORY: &str = ".heddle";

#[derive(Clone, Debug)]
pub struct Conflist {
    config: Arc<Config>,
    mode: EncryptionMode,
    status_file: PathBuf,
    /// The daemon's socket.
    socket: PathBuf,
    chained_plugins: Vec<Value>,
}

impl Conflist {
    pub fn new(config: &Config, mode: EncryptionMode) -> Self {
        Self {
            mode,
            config: Arc::new(config.clone()),
            status_file: StatusFile::new(config).path().clone(),
            socket: config.run_dir.join(SOCKET),
            chained_plugins: config
                .chained_plugins
                .iter()
                .cloned()
                .map(Value::Object)
                .collect(),
        }
    }

    pub fn path(&self) -> PathBuf {
        self.config.conflist_path()
    }

    pub fn exists(&self) -> bool {
        self.path().is_file()
    }

    /// Whether the file already has the right contents for these pod CIDRs and this MTU, ignoring
    /// formatting.
    pub(super) fn is_current(&self, pod_cidrs: &[IpNetwork], mtu: u32) -> bool {
        // Runtimes cannot read a file with a byte order mark, so this parser must not skip it.
        // A missing, unreadable or damaged file is not current, so it is written again.
        let Ok(bytes) = files::read(&self.path()) else {
            return false;
        };
        let Ok(old) = serde_json::from_slice::<Value>(&bytes) else {
            return false;
        };
        // Rendering needs the old contents, to preserve plugins that other programs added.
        old == self.render(pod_cidrs, mtu, &old)
    }

    /// Whether all extra plugins, from `chained_plugins` or from another program, are Heddle's.
    pub(super) fn has_only_own_plugins(&self) -> bool {
        let appended = foreign_plugins::of(&self.stored(), &self.chained_plugins);
        self.chained_plugins
            .iter()
            .chain(&appended)
            .all(foreign_plugins::is_ours)
    }

    /// Writes and fsyncs the conflist for these pod CIDRs and this MTU.
    ///
    /// # Errors
    /// If the file cannot be written, or if there are pods with addresses from other CIDRs: a new
    /// gateway address on the bridge would interrupt their connections.
    pub fn write(&self, pod_cidrs: &[IpNetwork], mtu: u32) -> Result<(), Problem> {
        let path = self.path();
        let content = self.text(pod_cidrs, mtu, &self.stored());
        self.delete_outdated_bridge(pod_cidrs)?;
        let failed = |error: io::Error| {
            Problem::new(
                path.display(),
                format!("cannot write the conflist: {error}"),
            )
        };
        fs::create_dir_all(&self.config.cni_conf_dir).map_err(failed)?;
        self.replace(&content).map_err(failed)?;
        Ok(())
    }

    /// Deletes the bridge if it was set up for different pod CIDRs.
    ///
    /// # Errors
    /// If the bridge still has pods.
    pub(super) fn delete_outdated_bridge(&self, pod_cidrs: &[IpNetwork]) -> Result<(), Problem> {
        let mut old = self.cidrs_of(&self.stored());
        if old.is_empty() {
            // The conflist may be gone, since `kubeadm reset` advises deleting it. Ask the bridge
            // instead.
            old = bridge::subnets(&self.config.bridge)?;
            if old.iter().any(|cidr| pod_cidrs.contains(cidr))
                && bridge::has_pods(&self.config.bridge)?
            {
                return Ok(());
            }
        }
        if old.iter().any(|old| replaces(pod_cidrs, *old)) {
            bridge::delete(
                &self.config.bridge,
                &old,
                pod_cidrs,
                self.is_on_kubernetes(),
            )?;
        }
        Ok(())
    }

    /// Deletes the bridge's gateway addresses for other nodes' CIDRs, which an older plugin adds if
    /// it gets an outdated copy of the conflist. Returns whether one stays because a pod needs it.
    pub(super) fn delete_foreign_gateways(&self, pod_cidrs: &[IpNetwork]) -> Result<bool, Problem> {
        let config = &self.config;
        let mut is_needed = false;
        for subnet in bridge::subnets(&config.bridge)? {
            let contains_subnet = |range: &IpNetwork| range.contains(subnet.ip());
            if !config.cluster_cidrs.iter().any(contains_subnet)
                || pod_cidrs.iter().any(contains_subnet)
                || !replaces(pod_cidrs, subnet)
            {
                continue;
            }
            let leases = leases(&config.network)?;
            if leases.iter().any(|lease| subnet.contains(lease.address)) {
                is_needed = true;
            } else {
                bridge::delete_gateway(&config.bridge, subnet)?;
            }
        }
        Ok(is_needed)
    }

    /// Whether `pod_cidrs` would replace a pod CIDR in the file. Adding or removing an address
    /// family doesn't count, because it doesn't affect running pods.
    pub(super) fn has_other_cidrs(&self, pod_cidrs: &[IpNetwork]) -> bool {
        let old = self.cidrs_of(&self.stored());
        old.into_iter().any(|old| replaces(pod_cidrs, old))
    }

    /// The file's entry for `heddle-bridge`, with the network's name. `None` unless the daemon has
    /// written the file.
    pub(super) fn bridge_entry(&self) -> Option<Value> {
        let mut stored = self.stored();
        if self.cidrs_of(&stored).is_empty() {
            return None;
        }
        let mut entry = stored["plugins"][0].take();
        entry["name"] = json!(self.config.network);
        Some(entry)
    }

    fn is_on_kubernetes(&self) -> bool {
        self.config.membership == MembershipKind::Kubernetes
    }

    /// The content of the file; `null` if it is missing or unusable.
    fn stored(&self) -> Value {
        read(&self.path()).unwrap_or_default()
    }

    /// Replaces the file atomically.
    ///
    /// containerd reloads its configuration whenever a file in the directory is written, renamed or
    /// removed, and logs an error if it finds no complete one. But it ignores files that are moved
    /// into the directory. So we write the file in a temporary subdirectory and then move it into
    /// place.
    fn replace(&self, content: &str) -> io::Result<()> {
        let directory = self.config.cni_conf_dir.join(TEMPORARY_DIRECTORY);
        fs::create_dir_all(&directory)?;
        let file = directory.join(self.path().file_name().unwrap_or_default());
        let moved = files::replace(&file, content.as_bytes(), 0o644, Durability::Fsync)
            .and_then(|()| fs::rename(&file, self.path()));
        let removed = fs::remove_dir_all(&directory);
        moved.and(removed)
    }

    /// Deletes the conflist if the daemon wrote it. Returns whether there was one.
    pub fn remove(&self) -> Result<bool, Problem> {
        let is_ours = !self.cidrs_of(&self.stored()).is_empty();
        if is_ours {
            remove_file(&self.path())?;
        }
        Ok(is_ours)
    }

    /// Pretty-prints the result of [`Self::render`].
    fn text(&self, pod_cidrs: &[IpNetwork], mtu: u32, old: &Value) -> String {
        format!("{:#}\n", self.render(pod_cidrs, mtu, old))
    }

    /// Builds the conflist for these pod CIDRs and this MTU. Plugins that other programs added to
    /// the `old` conflist are kept at the end.
    fn render(&self, pod_cidrs: &[IpNetwork], mtu: u32, old: &Value) -> Value {
        let portmap = Portmap {
            capabilities: Capabilities {
                port_mappings: true,
                ..Capabilities::default()
            },
            snat: true,
            reserved_ports: &reserved_ports(&self.config, self.mode),
        };
        let bandwidth = Bandwidth {
            capabilities: Capabilities {
                bandwidth: true,
                ..Capabilities::default()
            },
        };
        let bridge = self.bridge_plugin(pod_cidrs, mtu, old);
        let mut plugins = vec![json!(bridge), json!(portmap), json!(bandwidth)];
        if let Some(ingress_policy) = self.config.ingress_policy {
            let firewall = Firewall {
                ingress_policy,
                cluster_cidrs: &self.config.cluster_cidrs,
            };
            plugins.push(json!(firewall));
        }
        plugins.extend(self.chained_plugins.iter().cloned());
        plugins.extend(foreign_plugins::of(old, &self.chained_plugins));
        let mut conflist = json!({
            "cniVersion": "1.0.0",
            "cniVersions": foreign_plugins::cni_versions(&plugins),
            "name": self.config.network,
            "plugins": plugins,
        });
        if !self.chained_plugins.is_empty() {
            conflist[foreign_plugins::CONFIGURED] = json!(self.chained_plugins);
        }
        conflist
    }

    /// The configuration of `heddle-bridge`, the first plugin of the list.
    fn bridge_plugin(&self, pod_cidrs: &[IpNetwork], mtu: u32, old: &Value) -> Bridge<'_> {
        let config = &self.config;
        let dns = config.names.then(|| Dns {
            nameservers: pod_cidrs.iter().map(|cidr| gateway(*cidr)).collect(),
            search: [&config.names_domain],
        });
        let source_exemptions: &[SourceExemption] = if config.source_check {
            &config.source_exemptions
        } else {
            &[]
        };
        // Replies from an endpoint on the same bridge have to pass NAT. `policySocket` implies
        // `subnetViaGateway`.
        let subnet_via_gateway = !config.network_policy
            && (config.services || self.routes_for_kube_proxy(pod_cidrs, old));
        let clsact = self.prepares_for_filters(old);
        // No `ipMasq`: the daemon masquerades, because it knows the CIDRs of the cluster.
        Bridge {
            bridge: &config.bridge,
            capabilities: Capabilities {
                aliases: dns.is_some(),
                // This tells the plugin of a pod's egress limit, which conflicts with `clsact`.
                bandwidth: clsact,
                pod_annotations: !source_exemptions.is_empty(),
                port_mappings: false,
            },
            is_default_gateway: true,
            hairpin_mode: true,
            mac_from_address: true,
            multicast_snooping: config.multicast,
            // Without port isolation, frames between pods of this node bypass netfilter.
            port_isolation: config.ingress_policy == Some(IngressPolicy::Isolated),
            mtu,
            status_file: &self.status_file,
            ipam: self.ipam(pod_cidrs),
            // The eBPF programs need this qdisc, and adding it to the link of a running pod would
            // drop packets.
            clsact,
            search_namespace: dns.is_some(),
            dns,
            source_check: config.source_check,
            source_check_optional: config.source_check
                && config.source_check_required_by().is_none(),
            source_exemptions,
            network_socket: config.names.then_some(&self.socket),
            policy_socket: config.network_policy.then_some(&self.socket),
            subnet_via_gateway,
            prefer_ipv4: config.prefer_ipv4,
        }
    }

    /// Whether new pods get the qdisc `clsact`. It makes ADD fail if a later plugin adds an ingress
    /// qdisc, as the reference `bandwidth` does for a fixed `egressRate`.
    fn prepares_for_filters(&self, old: &Value) -> bool {
        let appended = foreign_plugins::of(old, &self.chained_plugins);
        let mut further = self.chained_plugins.iter().chain(&appended);
        let adds_ingress =
            |plugin: &Value| !foreign_plugins::is_ours(plugin) && plugin["egressRate"].is_number();
        let has_filters =
            self.config.fast_path != FastPath::Off || self.config.may_guard_missing_rules();
        has_filters && !further.any(adds_ingress)
    }

    /// Whether pods send all packets to the gateway, because kube-proxy's rules see no bridged
    /// ones.
    ///
    /// This is never turned on while pods are running. Netfilter would only see one direction of
    /// their connections to new pods, and kube-proxy drops such packets as invalid.
    fn routes_for_kube_proxy(&self, pod_cidrs: &[IpNetwork], old: &Value) -> bool {
        let is_filtered = |cidr: &IpNetwork| {
            sysctl::get(bridge_netfilter(cidr.ip())).is_ok_and(|value| value == "1")
        };
        if !self.is_on_kubernetes() || pod_cidrs.iter().all(is_filtered) {
            return false;
        }
        OwnConflist::of(old).routes_via_gateway()
            || matches!(bridge::has_pods(&self.config.bridge), Ok(false))
    }

    /// The configuration of `heddle-host-local`, which assigns the addresses of these pod CIDRs.
    fn ipam(&self, pod_cidrs: &[IpNetwork]) -> HostLocal {
        let config = &self.config;
        // Pods get a route to each cluster CIDR that is larger than their own subnet, because
        // another interface of the pod may get its default route, for example from Multus or a VPN
        // client.
        let needs_route =
            |range: &&IpNetwork| same_family(pod_cidrs, **range).is_some_and(|own| own != **range);
        let routed = config.cluster_cidrs.iter().filter(needs_route);
        HostLocal {
            ranges: pod_cidrs.iter().map(|&subnet| [Range { subnet }]).collect(),
            routes: routed.map(|&dst| Route { dst }).collect(),
            reserved_addresses: (config.reserved_addresses > 0)
                .then_some(config.reserved_addresses),
            // Ask the plugin to store each container's names beside its lease. Both DNS and the
            // flow history read the names from there.
            store_names: config.names || (config.flow_history && !config.network_policy),
        }
    }

    /// Returns the conflist's pod CIDRs if the daemon wrote it, and an empty list otherwise.
    fn cidrs_of(&self, conflist: &Value) -> Vec<IpNetwork> {
        let conflist = OwnConflist::of(conflist);
        let is_own = conflist.name.as_ref() == Some(&self.config.network)
            && conflist.bridge.kind == "heddle-bridge";
        if is_own {
            conflist.pod_cidrs()
        } else {
            Vec::new()
        }
    }
}

fn replaces(new: &[IpNetwork], old: IpNetwork) -> bool {
    same_family(new, old).is_some_and(|new| new != old)
}

/// Reads a conflist. Returns `None` if it is missing, unreadable or invalid, which is all the same
/// to a runtime.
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

/// The daemon's ports, in the `8472/udp` format that `portmap` expects.
fn reserved_ports(config: &Config, mode: EncryptionMode) -> Vec<String> {
    let udp = [config.vxlan_port, config.gossip_port, config.probe_port];
    let tcp = [
        config.http.map(|address| address.port()),
        config.metrics_port,
    ];
    let tcp = tcp.into_iter().flatten().map(|port| format!("{port}/tcp"));
    let udp = udp
        .into_iter()
        .chain(mode.tunnel_port(config))
        .map(|port| format!("{port}/udp"));
    udp.chain(tcp).collect()
}
