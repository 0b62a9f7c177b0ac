//! `heddle uninstall`: leaves the cluster, and removes the services, binaries and configuration.
//!
//! The binary is removed last, so that an interrupted command can be run again.

use std::fs;
use std::path::Path;
use std::process::ExitCode;

use clap::Args;
use cli_common::output::{Failure, Result, print};
use cni::files;
use installer::{Notice, Options};
use local_node::api;
use node_api::config::{Config, ConfigText, MembershipKind};

use crate::draft::is_written_by_setup;
use crate::kept_secrets::KeptSecrets;
use crate::leave::Leave;
use crate::settings::{Settings, UNIT_CONFIG};
use crate::systemd::{self, Unit, systemctl};
use crate::upgrade::previous::Previous;
use crate::verbosity::Verbosity;
use crate::{cleanup, install, location, process, service};

#[derive(Debug, Args)]
#[command(after_help = "\
Leaves the cluster as `heddle leave` does, stops the services, and removes the network, the \
binaries and the plugins. It also removes /etc/heddle/heddle.toml, unless that has settings that \
`init` and `join` do not write. While containers are attached, it refuses and changes nothing.")]
pub struct Uninstall {
    /// Leave the cluster even if the daemon is not running, or if the electors (the nodes that
    /// assign subnets) would lose their quorum
    #[arg(long)]
    force: bool,
    /// Keep the configuration file
    #[arg(long)]
    keep_config: bool,
    #[command(flatten)]
    verbosity: Verbosity,
}

impl Uninstall {
    pub async fn run(self, settings: &Settings) -> Result {
        let has_default_path = settings.config == Path::new(UNIT_CONFIG);
        // A file given with `--config` must exist. Otherwise, a mistyped path would uninstall the
        // node without leaving its cluster.
        let config = if has_default_path {
            settings.load_optional()?
        } else {
            settings.load()?
        };
        let text = settings.read_text()?;
        let daemon = process::host_daemon(&config).await?;
        let binary = location::installed_binary();
        let is_node = text.names_cluster();
        check_installed_by_heddle(binary.as_deref(), is_node || daemon.is_some())?;
        let options = Options {
            daemon_dir: binary.as_deref().and_then(Path::parent).map(Path::to_owned),
            uninstall: true,
            ..Options::default()
        };
        let has_files = check_removal(&config, &options)?;
        if !has_files {
            print("nothing to remove: Heddle is not installed")?;
            return Ok(ExitCode::SUCCESS);
        }

        if !is_node && !self.force {
            check_no_peers(&config, settings).await?;
        }
        let secrets = KeptSecrets::new(&config, &settings.config);
        let has_other_manager = daemon.is_some() && daemon != Unit::find("heddle")?.process;
        let is_gossip = config.membership == MembershipKind::Gossip;
        if is_node && is_gossip {
            let leave = Leave {
                force: self.force,
                is_uninstalling: true,
            };
            // `leave` reports failures as `Err`, so its exit code can be ignored.
            let _ = leave.run(settings).await?;
        }
        // Stop here if another service manager runs the daemon. That manager would restart the
        // daemon, which would recreate its devices and rules. Once the binary is removed, nothing
        // could clean them up.
        if has_other_manager {
            return Err(Failure::unavailable(
                "Heddle is still installed, because heddle.service does not run the daemon: stop and disable `heddle daemon` and `heddle docker` yourself, then run this command again",
            ));
        }
        if let Some(binary) = &binary {
            Previous::of(binary).remove();
            systemd::disable_units()?;
            service::terminate(&config).await?;
            for line in cleanup::remove_daemon_objects(settings).await? {
                self.verbosity.print(&line)?;
            }
            if has_default_path && !self.keep_config {
                self.remove_configuration(&settings.config, &text)?;
            }
        }
        install::run_installer(&options, |notice| {
            self.verbosity.verbose
                || matches!(notice, Notice::Modified { .. } | Notice::PodsRemain(_))
        })?;
        if installer::has_systemd() {
            systemctl(&["daemon-reload"])?;
        } else if binary.is_some() {
            print("next: remove Heddle's commands from this host's service manager")?;
        }
        secrets.print()?;
        if let Some(step) = departure_step(&config) {
            print(&step)?;
        }
        print("Heddle is uninstalled")?;
        Ok(ExitCode::SUCCESS)
    }

    /// Removes the configuration file. If the file has settings that the operator added, it is
    /// kept, because it may be their only copy.
    fn remove_configuration(&self, path: &Path, text: &ConfigText) -> Result<()> {
        if let Some(key) = text.own_keys().find(|key| !is_written_by_setup(key)) {
            return print(&format!(
                "kept {}, which has your own settings, such as {key:?}",
                path.display()
            ));
        }
        files::remove(path)
            .map_err(|error| Failure::new(format!("cannot remove {}: {error}", path.display())))?;
        self.verbosity
            .print(&format!("removed {}", path.display()))?;
        if let Some(directory) = path.parent()
            && fs::remove_dir(directory).is_err()
            && directory.exists()
        {
            print(&format!(
                "kept {}, which has other files",
                directory.display()
            ))?;
        }
        Ok(())
    }
}

/// Fails if the daemon was installed from a package or by hand, rather than by `heddle` itself.
fn check_installed_by_heddle(binary: Option<&Path>, has_daemon: bool) -> Result<()> {
    if location::has_package() {
        return Err(Failure::new(
            "cannot uninstall: Heddle was installed from a package: run `heddle leave`, then remove the package with apt-get or rpm",
        ));
    }
    if binary.is_none() && has_daemon {
        return Err(Failure::new(
            "cannot uninstall: Heddle did not install this host's daemon: run `heddle leave` and `heddle install --uninstall`, then delete the binary",
        ));
    }
    Ok(())
}

/// Fails if the running daemon has peers although this configuration names no cluster. Uninstalling
/// would then remove the node without telling its peers.
async fn check_no_peers(config: &Config, settings: &Settings) -> Result<()> {
    let status = api::status(config).await;
    if status.is_ok_and(|status| !status.peers.is_empty()) {
        return Err(Failure::new(format!(
            "cannot uninstall: the daemon has peers, but {} defines no cluster: pass the daemon's configuration with --config, or use --force",
            settings.config.display()
        )));
    }
    Ok(())
}

/// Returns whether there is anything to remove.
///
/// # Errors
/// Fails if containers still use the daemon's network or the standalone plugins, because only the
/// plugins can detach them.
fn check_removal(config: &Config, options: &Options) -> Result<bool> {
    cleanup::check_no_containers(config, "uninstall")?;
    let dry_run = Options {
        dry_run: true,
        ..options.clone()
    };
    let mut notices = Vec::new();
    installer::run(&dry_run, &mut |notice| notices.push(notice.clone()))?;
    match notices.first() {
        Some(Notice::PodsRemain(_)) => Err(Failure::new(
            "cannot uninstall: containers still use Heddle's plugins: remove them, or remove only the files with `heddle install --uninstall`",
        )),
        Some(Notice::NothingToRemove(_)) => Ok(false),
        _ => Ok(true),
    }
}

/// With static or etcd membership, a node can't remove itself from the cluster. Returns the step
/// that the operator has to take instead.
fn departure_step(config: &Config) -> Option<String> {
    let node = &config.node_name;
    match config.membership {
        MembershipKind::Gossip | MembershipKind::Kubernetes => None,
        MembershipKind::Static => Some(format!(
            "next: remove {node} from the nodes file on the other nodes"
        )),
        MembershipKind::Etcd => Some(format!(
            "next: run `heddle forget {node}` on another node to release this node's subnets"
        )),
    }
}
