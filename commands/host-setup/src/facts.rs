//! `heddle facts`: describes this host for `heddle provision` and other provisioning tools.

use std::path::Path;

use cli_common::output::Result;
use host_facts::facts::{Cluster, Daemon, Facts, Installed, MembershipState};
use itertools::Itertools;
use local_node::{api, client};
use netlink::Handle;
use node_api::config::{Config, MembershipKind, PublicAddress, Routing};
use node_api::names::TUNNEL;
use node_api::state_files::UPGRADE;
use node_api::status::EncryptionMode;
use overlay_daemon::{commands, inspect};

use crate::settings::Settings;
use crate::systemd::Unit;
use crate::{VERSION, draft, location, old_release, process, ranges};

/// Each container runtime's name, and the program that we look for in `PATH` to detect it.
const RUNTIMES: [(&str, &str); 5] = [
    ("docker", "dockerd"),
    ("podman", "podman"),
    ("nomad", "nomad"),
    ("containerd", "containerd"),
    ("cri-o", "crio"),
];

pub async fn gather(settings: &Settings) -> Result<Facts> {
    let text = settings.read_text()?;
    let is_configured = text.names_cluster();
    let config = if is_configured {
        settings.load()?
    } else {
        draft::host_settings(text, settings)?
    };
    let unit = Unit::find("heddle")?;
    let installed = installed();
    let daemon = daemon(&config, installed.as_ref()).await;
    // Skip this check if a daemon is running. On Kubernetes, the configuration file is in the
    // daemon's pod, so a healthy node has state but no file.
    if !is_configured && daemon.is_none() {
        draft::check_no_node_state(&config, settings)?;
    }
    let mut handle = Handle::new()?;
    let uplink = inspect::uplink(&mut handle, &config);
    let (addresses, vpn_ranges) = uplink
        .map(|uplink| (uplink.endpoints, uplink.vpn_ranges))
        .unwrap_or_default();
    let cluster = is_configured.then(|| cluster(&mut handle, &config));
    Ok(Facts {
        version: VERSION.into(),
        cluster: cluster.transpose()?,
        installed,
        is_unit_started: unit.is_started,
        recent_restarts: unit.recent_restarts,
        runtimes: Some(runtimes()),
        plugins_version: old_release::plugins_version(),
        daemon,
        containers: old_release::has_containers(&config)?,
        upgrade_unfinished: UPGRADE.path(&config.state_dir).exists(),
        systemd: installer::has_systemd(),
        wireguard: handle.supports_link_kind("wireguard").unwrap_or(false),
        addresses,
        vpn_ranges,
        routes: inspect::foreign_routes(&mut handle, &config)?,
        default_cidrs: ranges::free_ranges().unwrap_or_default(),
        trusted_networks: config.trusted_networks,
        node: config.node_name,
    })
}

fn cluster(handle: &mut Handle, config: &Config) -> Result<Cluster> {
    let is_gossip = config.membership == MembershipKind::Gossip;
    let standing = is_gossip.then(|| match commands::installation_state(config) {
        commands::InstallationState::New => MembershipState::New,
        commands::InstallationState::Joining => MembershipState::Joining,
        commands::InstallationState::Joined(_) => MembershipState::Joined,
        commands::InstallationState::Lost => MembershipState::Lost,
        commands::InstallationState::Ended => MembershipState::Ended,
    });
    let configured = config.keys.iter();
    let configured = configured.map(|key| gossip::Key::from_secret(key.reveal().as_bytes()));
    // If the state is damaged, go on without its keys. `standing` reports the damage.
    let keys = configured.chain(inspect::applied_keys(config).unwrap_or_default());
    let fingerprints = keys.map(|key| format!("{:016x}", key.fingerprint()));
    Ok(Cluster {
        membership: config.membership,
        standing,
        key_fingerprints: fingerprints.sorted().dedup().collect(),
        cidrs: config.cluster_cidrs.clone(),
        encryption: EncryptionMode::stored(config),
        tunnel_obstacle: local_obstacle(handle, config)?,
        multicast: config.multicast,
        native_routing: config.routing == Routing::Native,
        public_address: config.public_address.as_ref().map(ToString::to_string),
        hidden: config.public_address == Some(PublicAddress::Hidden),
    })
}

/// Checks whether a setting, a port in use or a small MTU would keep this node from starting
/// WireGuard, and returns a description of the problem. It does not check whether the kernel
/// supports WireGuard.
fn local_obstacle(handle: &mut Handle, config: &Config) -> Result<Option<String>> {
    if handle
        .links()?
        .iter()
        .any(|link| link.name.starts_with(TUNNEL))
    {
        return Ok(None);
    }
    if let Some(setting) = config.tunnel_obstacle(true) {
        return Ok(Some(setting.to_string()));
    }
    if let Err(problem) = commands::check_tunnel_port(config) {
        return Ok(Some(format!(
            "WireGuard {}: stop that program, or run `heddle config set wireguard_port PORT` on all nodes",
            problem.cause
        )));
    }
    let uplink = inspect::uplink(handle, config).ok();
    let small_mtu = uplink.and_then(|uplink| uplink.small_tunnel_mtu);
    Ok(small_mtu.map(|problem| format!("WireGuard has too little room on the {problem}")))
}

fn installed() -> Option<Installed> {
    let path = location::installed_or_packaged_binary()?;
    let plugins = location::installed_plugins().ok();
    Some(Installed {
        path: path.display().to_string(),
        packaged: location::is_packaged(&path),
        version: old_release::version_of(&path),
        sha256: sha256(&path),
        plugins_sha256: plugins.and_then(|plugins| sha256(&plugins)),
    })
}

fn runtimes() -> Vec<String> {
    let found = RUNTIMES
        .iter()
        .filter(|(_, program)| installer::find_in_path(program).is_some());
    found.map(|(name, _)| (*name).to_owned()).collect()
}

async fn daemon(config: &Config, installed: Option<&Installed>) -> Option<Daemon> {
    let version = client::daemon_version(&config.run_dir).await.ok()?;
    // We may be unable to parse the full status of an unsupported release, so fall back to an empty
    // status.
    let status = api::status(config).await.unwrap_or_default();
    let process = client::daemon_process(&config.run_dir).await;
    let pending = status.pending_encryption();
    Some(Daemon {
        unlisted_clients: Vec::new(),
        sha256: process.and_then(|process| {
            let binary = process::binary(process);
            match installed {
                Some(file) if installer::is_same_file(&binary, file.path.as_ref()) => {
                    file.sha256.clone()
                }
                _ => sha256(&binary),
            }
        }),
        peers: status.peers.keys().cloned().collect(),
        encrypts_everything: status.encrypts_everything(),
        reached_peers: status.established_peers().cloned().collect(),
        peer_addresses: status.peer_addresses().collect(),
        pending_encryption: pending.map(|(name, step)| (name.clone(), step)).collect(),
        ready: status.ready,
        version,
    })
}

fn sha256(path: &Path) -> Option<String> {
    installer::file_digest(path).ok()
}
