//! Detects which network the container runtime uses for new pods on a Kubernetes node.
//!
//! containerd uses the configuration whose file sorts first, but CRI-O can select one by name
//! (`cni_default_network`). The daemon's container cannot read that option, so the newest pod in
//! the runtime's result cache serves as evidence.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use cni::runtime::RuntimeConf;
use node_api::config::{Config, MembershipKind};
use serde_json::Value;

use crate::{conflists, runtime};

/// Plugins that connect a pod themselves. Others, such as Multus, may delegate to ours.
const OTHER_PLUGINS: [&str; 8] = [
    "antrea",
    "bridge",
    "calico",
    "cilium-cni",
    "flannel",
    "kube-ovn",
    "ptp",
    "weave-net",
];
/// The example networks of CRI-O, podman and nerdctl. They don't span nodes, so pods that fall back
/// to one still depend on Heddle.
const HOST_ONLY_NETWORKS: [&str; 3] = ["crio", "podman", "bridge"];
/// The name that both runtimes give to a pod's first interface.
const FIRST_INTERFACE: &str = "eth0";

/// The network that new pods join. Without Kubernetes, it is always `Heddle`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum PodNetwork {
    #[default]
    Heddle,
    /// The runtime has used Heddle although another network's file sorts first.
    HeddleByName,
    /// Another network may be in use: an unknown plugin comes first, our conflist is missing, or
    /// the newest pod belongs to a network that the runtime may still use.
    Uncertain,
    /// An unknown plugin such as Multus comes first, and the next candidate for its default network
    /// is another network's file.
    Delegated,
    /// Another network's file sorts before ours.
    Other { file: PathBuf, plugin: String },
}

impl PodNetwork {
    pub fn detect(config: &Config) -> Self {
        if config.membership != MembershipKind::Kubernetes {
            return Self::Heddle;
        }
        let own = config.conflist_path();
        let others = other_files(config);
        let newest = newest_pod(config);
        let first = others.first().filter(|(_, network)| !network.uses_heddle);
        if let Some((file, network)) = first.filter(|(file, _)| *file < own) {
            if newest.is_some_and(|(time, network)| network.uses_heddle && predates(file, time)) {
                return Self::HeddleByName;
            }
            if network.has_other_plugin() {
                return Self::Other {
                    file: file.clone(),
                    plugin: network.plugin.clone(),
                };
            }
            let mut preceding = others.iter().filter(|(file, _)| *file < own);
            if preceding.any(|(_, network)| network.has_other_plugin()) {
                return Self::Delegated;
            }
            return Self::Uncertain;
        }
        let is_missing = !own.is_file();
        let has_fallback = is_missing && others.iter().any(|(_, other)| other.is_pod_network());
        // A runtime that ignores our conflist reads another directory, as k3s does for its flannel.
        let has_foreign_pod = newest.is_some_and(|(time, network)| {
            let is_configured = others.iter().any(|(_, other)| *other == network);
            !network.uses_heddle && (is_configured || is_missing || predates(&own, time))
        });
        if has_fallback || has_foreign_pod {
            Self::Uncertain
        } else {
            Self::Heddle
        }
    }

    /// Whether new pods are known to depend on Heddle.
    pub fn is_heddle(&self) -> bool {
        matches!(self, Self::Heddle | Self::HeddleByName)
    }
}

/// What identifies a network configuration.
#[derive(PartialEq)]
struct Network {
    name: Option<String>,
    /// The type of the first plugin.
    plugin: String,
    /// Whether it is our conflist, contains a copy of it, or refers to it as Multus does.
    uses_heddle: bool,
}

impl Network {
    /// `None` if the configuration cannot connect a pod.
    fn of(configuration: &Value, config: &Config) -> Option<Self> {
        let entry = conflists::plugins(configuration).next()?;
        let plugin =
            conflists::plugin_type(entry).filter(|plugin| !plugin.ends_with("loopback"))?;
        let is_copy = conflists::plugins(&entry["delegates"][0])
            .chain([entry])
            .any(|entry| conflists::plugin_type(entry) == Some("heddle-bridge"));
        // A path may be inside Multus' container, so compare only the file name.
        let is_reference = entry["clusterNetwork"].as_str().is_some_and(|network| {
            network == config.network
                || Path::new(network).file_name() == config.conflist_path().file_name()
        });
        Some(Self {
            name: configuration["name"].as_str().map(str::to_owned),
            plugin: plugin.to_owned(),
            uses_heddle: is_copy || is_reference,
        })
    }

    fn has_other_plugin(&self) -> bool {
        OTHER_PLUGINS.contains(&self.plugin.as_str())
    }

    /// Whether this network could connect a cluster's pods without Heddle.
    fn is_pod_network(&self) -> bool {
        let name = self.name.as_deref().unwrap_or_default();
        !self.uses_heddle && !HOST_ONLY_NETWORKS.contains(&name)
    }
}

/// All configurations except our conflist, in the runtime's order.
fn other_files(config: &Config) -> Vec<(PathBuf, Network)> {
    // If the directory is unusable, so is our conflist, which the daemon reports.
    let mut files = conflists::paths(&config.cni_conf_dir).unwrap_or_default();
    files.retain(|file| *file != config.conflist_path());
    files.sort();
    files
        .into_iter()
        .filter_map(|file| {
            let network = Network::of(&conflists::read(&file), config)?;
            Some((file, network))
        })
        .collect()
}

/// When the newest pod was added, and to which network.
fn newest_pod(config: &Config) -> Option<(SystemTime, Network)> {
    // podman, nerdctl and Nomad share the cache, but pass neither argument.
    let is_pod = |attachment: &RuntimeConf| {
        let mut keys = attachment.args.iter().map(|(key, _)| key.as_str());
        keys.any(|key| matches!(key, "K8S_POD_UID" | "K8S_POD_NAMESPACE"))
    };
    let (time, list) = runtime::local().newest_add(FIRST_INTERFACE, is_pod)?;
    let configuration = serde_json::from_slice(&list.bytes).ok()?;
    Some((time, Network::of(&configuration, config)?))
}

/// Whether the file had its name and content before `time`. A rename changes only the ctime.
fn predates(file: &Path, time: SystemTime) -> bool {
    fs::metadata(file).is_ok_and(|metadata| {
        let seconds = Duration::from_secs(metadata.ctime().unsigned_abs());
        let fraction = Duration::from_nanos(metadata.ctime_nsec().unsigned_abs());
        SystemTime::UNIX_EPOCH + seconds + fraction < time
    })
}
