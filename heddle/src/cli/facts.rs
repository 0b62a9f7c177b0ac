//! `heddle facts`: describes this host for `heddle provision` and other provisioning tools.

use std::fs;
use std::path::Path;
use std::process::ExitCode;

use cli_common::output::{Failure, Format, Result, wrapped_line};
use diagnosis::client;
use itertools::Itertools;
use netlink::Handle;
use node_api::config::{Config, ConfigText, MembershipKind, PublicAddress};
use node_api::state_files::UPGRADE;
use overlay_daemon::{commands, inspect};
use provision::facts::{Cluster, Daemon, Facts, Installed, MembershipState};

use super::install::location;
use super::{Settings, process, setup, status, upgrade};

pub async fn run(settings: &Settings, format: Format) -> Result {
    // Without root, a member would look like a new host.
    if !nix::unistd::geteuid().is_root() {
        return Err(Failure::new("this command requires root: run it with sudo"));
    }
    let text = ConfigText::read(&settings.config).map_err(Failure::configuration)?;
    let is_configured = text.names_cluster();
    let config = if is_configured {
        settings.load()?
    } else {
        setup::host_settings(text, settings)?
    };
    let daemon = daemon(&config).await;
    // A Kubernetes node has state too, but its configuration is in the daemon's pod.
    if !is_configured && daemon.is_none() {
        setup::check_no_node_state(&config, settings)?;
    }
    let mut handle = Handle::new()?;
    let uplink = inspect::uplink(&mut handle, &config);
    let facts = Facts {
        version: env!("CARGO_PKG_VERSION").into(),
        cluster: is_configured.then(|| cluster(&config)),
        installed: installed(),
        daemon,
        upgrade_unfinished: UPGRADE.path(&config.state_dir).exists(),
        systemd: installer::has_systemd(),
        wireguard: handle.supports_link_kind("wireguard").unwrap_or(false),
        addresses: uplink.map(|uplink| uplink.endpoints).unwrap_or_default(),
        routes: inspect::foreign_routes(&mut handle, &config)?,
        default_cidrs: setup::free_ranges().unwrap_or_default(),
        node: config.node_name,
    };
    format.print(&facts, self::text)?;
    Ok(ExitCode::SUCCESS)
}

fn cluster(config: &Config) -> Cluster {
    let is_gossip = config.membership == MembershipKind::Gossip;
    let standing = is_gossip.then(|| match commands::installation_state(config) {
        commands::InstallationState::New => MembershipState::New,
        commands::InstallationState::Joining => MembershipState::Joining,
        commands::InstallationState::Member(_) => MembershipState::Member,
        commands::InstallationState::Lost => MembershipState::Lost,
        commands::InstallationState::Ended => MembershipState::Ended,
    });
    let configured = config.keys.iter();
    let configured = configured.map(|key| gossip::Key::from_secret(key.reveal().as_bytes()));
    // Damaged state yields no keys; the standing reports the damage.
    let keys = configured.chain(inspect::applied_keys(config).unwrap_or_default());
    let fingerprints = keys.map(|key| format!("{:016x}", key.fingerprint()));
    Cluster {
        membership: config.membership,
        standing,
        key_fingerprints: fingerprints.sorted().dedup().collect(),
        cidrs: config.cluster_cidrs.clone(),
        encryption: config.encryption,
        public_address: config.public_address.as_ref().map(ToString::to_string),
        hidden: config.public_address == Some(PublicAddress::Hidden),
    }
}

fn installed() -> Option<Installed> {
    // On a host that has both, the unit in /etc overrides the package's.
    let path = location::installed_binary()
        .or_else(|| location::has_package().then(|| location::PACKAGED_PROGRAM.into()))?;
    let plugins = location::installed_plugins().ok();
    Some(Installed {
        path: path.display().to_string(),
        packaged: location::is_packaged(&path),
        version: installer::version_of(&path).ok(),
        sha256: sha256(&path),
        plugins_sha256: plugins.and_then(|plugins| sha256(&plugins)),
    })
}

async fn daemon(config: &Config) -> Option<Daemon> {
    let status = status::request(config).await.ok()?;
    let process = client::daemon_process(&config.run_dir).await;
    Some(Daemon {
        sha256: process.and_then(|process| sha256(&process::binary(process))),
        reached_peers: upgrade::reached_peers(&status).cloned().collect(),
        ready: status.ready,
        version: status.version,
    })
}

fn sha256(path: &Path) -> Option<String> {
    fs::read(path).ok().map(|bytes| provision::sha256(&bytes))
}

/// Renders the facts that matter to a human reader. The JSON has all of them.
fn text(facts: &Facts, columns: usize) -> String {
    let cluster = facts.cluster.as_ref().map(|cluster| {
        let cidrs = cluster.cidrs.iter().join(", ");
        format!("{cidrs}; key {}", cluster.key_fingerprints.join(", "))
    });
    let installed = facts.installed.as_ref().map(|files| {
        let version = files.version.as_deref().unwrap_or("damaged");
        format!("{} ({version})", files.path)
    });
    let daemon = facts.daemon.as_ref().map(|daemon| {
        let state = status::readiness(daemon.ready);
        format!("{}, {state}", daemon.version)
    });
    let lines = [
        ("node", Some(facts.node.clone())),
        ("cluster", cluster),
        ("installed", installed),
        ("daemon", daemon),
    ];
    let line = |(name, value): (&str, Option<String>)| {
        let value = value.as_deref().unwrap_or("none");
        wrapped_line(columns, &format!("{name:>9}: "), value)
    };
    lines.map(line).concat()
}
