//! `heddle downgrade`: returns this host to an older release, for `heddle provision --downgrade`.
//! The older binary does the installation. The checks run in this newer binary, because only the
//! newer release knows which features the older one lacks.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use clap::Args;
use cli_common::output::{Failure, Result, exit_code, print};
use cni::files::{self, Durability};
use diagnosis::{api, client};
use hyper::Method;
use itertools::Itertools;
use node_api::config::{Config, ConfigText, EncryptionLevel, SettingKey};
use node_api::socket::networks::{self as api_networks, ListedNetwork};

use crate::draft::DIRECT_ACCESS;
use crate::networks::Runtimes;
use crate::process::{is_this_binary, output_of};
use crate::settings::Settings;
use crate::tunnels::{ENCRYPTION, TRUSTED_NETWORKS};
use crate::upgrade::outsiders;
use crate::upgrade::previous::Previous;
use crate::upgrade::restart::{Restart, remove_killed_programs};
use crate::{firewall, location};

#[derive(Debug, Args)]
pub struct Downgrade {
    /// The older `heddle`, in a private directory together with its `heddle-cni`
    binary: PathBuf,
    /// Only check that the downgrade is possible
    #[arg(long)]
    check: bool,
    /// Wait up to this many seconds for the node to reach its peers again
    #[arg(long, value_name = "SECONDS")]
    wait: u32,
    /// Do not open ports in ufw or firewalld
    #[arg(long)]
    no_firewall: bool,
}

impl Downgrade {
    pub async fn run(self, settings: &Settings) -> Result {
        let config = settings.load()?;
        if let Some(name) = network_with_ports(&config).await? {
            return Err(Failure::new(format!(
                "the network {name} is limited to some ports, and the older release would open it: stop its containers, and remove it on all hosts"
            )));
        }
        let old_text = settings.read_text()?;
        let text = for_older_release(&old_text, &config)?;
        self.check_configuration(&text)?;
        if self.check {
            return Ok(ExitCode::SUCCESS);
        }
        let opens_firewall = config.has_tunnels() && !self.no_firewall && firewall::has_rules()?;
        let installed = env::current_exe()?;
        let previous = Previous::of(&installed);
        previous.save(&installed, &location::installed_plugins()?)?;
        // Write the file, but don't reload the running daemon. The new text has no
        // `trusted_networks`, so that daemon would fall back to the default list, and might stop
        // encrypting some traffic.
        if text.reveal() != old_text.reveal() {
            text.write_keeping_permissions()?;
            let path = settings.config.display();
            print(&format!("adapted {path} to the older release"))?;
        }
        let wait = format!("--wait={}", self.wait);
        let mut has_succeeded = match run(&self.binary, &["upgrade", "--force", &wait]) {
            Ok(has_succeeded) => has_succeeded,
            Err(failure) => {
                old_text.write_keeping_permissions()?;
                return Err(failure);
            }
        };
        if is_this_binary(&installed) {
            old_text.write_keeping_permissions()?;
        } else if !has_succeeded && client::daemon_version(&config.run_dir).await.is_err() {
            let restart = Restart {
                config: &config,
                previous: &previous,
                old_text: Some(old_text),
                was_ready: false,
                timeout: Duration::from_secs(self.wait.into()),
            };
            restart.go_back().await?;
            return Err(Failure::new(
                "the older daemon does not start, so the newer binaries run again: see `journalctl -u heddle`",
            ));
        } else if opens_firewall {
            // The older release uses a second port for WireGuard. Run the older binary's `init` to
            // open that port in the firewall.
            let init = ["init", "--no-token", "--no-install", &wait];
            has_succeeded &= run(&self.binary, &init)?;
        }
        previous.remove();
        remove_killed_programs(&config).await;
        // If the older binary failed, it has already printed the error.
        Ok(exit_code(has_succeeded))
    }

    fn check_configuration(&self, text: &ConfigText) -> Result<()> {
        let copy = self.binary.with_file_name("heddle.toml");
        files::replace(&copy, text.reveal().as_bytes(), 0o600, Durability::Fsync)?;
        let mut check = command(&self.binary, &["config", "check", "--config"]);
        let checked = output_of(check.arg(&copy));
        files::remove(&copy)?;
        checked.map(drop).map_err(|cause| {
            let cause = cause.to_string();
            let prefix = format!("heddle: {}: ", copy.display());
            Failure::configuration(format!(
                "the older release rejects the configuration ({}): change that setting with `heddle config set` or `unset`",
                cause.strip_prefix(&prefix).unwrap_or(&cause)
            ))
        })
    }
}

/// Returns the name of a network that allows only certain ports, if this host has one. Looks at the
/// networks defined in this host's runtimes, and at the networks of this host's containers.
async fn network_with_ports(config: &Config) -> Result<Option<String>> {
    for runtime in Runtimes::find()?.usable {
        if !runtime.is_running() {
            return Err(Failure::unavailable(format!(
                "{runtime} is not running, so its networks cannot be checked: start it"
            )));
        }
        for (name, networks) in runtime.networks().await? {
            if networks.is_some_and(|all| all.names().any(|it| all.ports(it).is_some())) {
                return Ok(Some(name));
            }
        }
    }
    // The request fails if the daemon is down or `names` is off. Treat that as an empty list.
    let listed = api::call(config, Method::GET, api_networks::PATH).await;
    let listed: Vec<ListedNetwork> = listed.unwrap_or_default();
    let has_ports = |network: &ListedNetwork| {
        let mut containers = network.containers.iter();
        containers.any(|it| it.node == config.node_name && it.ports.is_some())
    };
    Ok(listed.into_iter().find(has_ports).map(|it| it.name))
}

/// Translates the settings for the older release, which differs in two ways. It encrypts the
/// traffic either to all peers or to none. It also lets any machine outside the cluster connect to
/// containers, unless `direct_access` restricts that.
fn for_older_release(text: &ConfigText, config: &Config) -> Result<ConfigText> {
    let mut text = text.clone();
    match config.encryption_level() {
        EncryptionLevel::Off if config.has_tunnels() => {
            return Err(Failure::new(
                "this node encrypts the traffic to some peers, and the older release would not: first run `heddle provision --encrypt` with all hosts",
            ));
        }
        EncryptionLevel::Off => text.unset(ENCRYPTION)?,
        level => text.assign(&SettingKey::new(ENCRYPTION), level.word())?,
    }
    text.unset(TRUSTED_NETWORKS)?;
    if outsiders::is_closing(config) && !config.cluster_cidrs.is_empty() {
        // With BGP or native routing, the older release takes an empty `direct_access` to allow
        // everyone, so list the cluster's own ranges instead.
        let cluster = config.cluster_cidrs.iter().join(",");
        text.assign(&SettingKey::new(DIRECT_ACCESS), &cluster)?;
    }
    Ok(text)
}

/// Runs a command that inherits our stdout and stderr, and returns whether it succeeded.
fn run(binary: &Path, arguments: &[&str]) -> Result<bool> {
    Ok(command(binary, arguments).status()?.success())
}

#[allow(
    clippy::disallowed_methods,
    reason = "only the older binary has the files of its release"
)]
fn command(binary: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(binary);
    command.args(arguments);
    command
}

#[cfg(test)]
mod tests {
    use std::fs;

    use node_api::config::{Encryption, Routing};

    use super::*;

    fn adapted(file: &str, config: &Config) -> Result<toml::Table> {
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        fs::write(&path, file).unwrap();
        let text = for_older_release(&ConfigText::read(&path).unwrap(), config)?;
        Ok(text.reveal().parse().unwrap())
    }

    #[test]
    fn unpublished_ports_stay_closed() {
        let closed = "direct_access = [\"10.32.0.0/12\"]\n";
        let mut config = Config {
            cluster_cidrs: vec!["10.32.0.0/12".parse().unwrap()],
            ..Config::default()
        };
        assert_eq!(adapted("", &config).unwrap().to_string(), closed);

        let empty = "direct_access = []\n";
        config.direct_access = Some(Vec::new());
        assert_eq!(adapted(empty, &config).unwrap().to_string(), empty);
        config.routing = Routing::Native;
        assert_eq!(adapted(empty, &config).unwrap().to_string(), closed);
    }

    #[test]
    fn encrypted_traffic_stays_encrypted() {
        let mut config = Config::default();
        let file = "encryption = 'auto'\ntrusted_networks = ['192.0.2.0/24']\n";
        assert!(adapted(file, &config).unwrap().is_empty());

        config.has_automatic_tunnels = true;
        let refusal = adapted(file, &config).unwrap_err().to_string();
        assert!(refusal.contains("provision --encrypt"), "{refusal}");

        config.trusted_networks = Some(Vec::new());
        let table = adapted("trusted_networks = []\n", &config).unwrap();
        assert_eq!(table.to_string(), "encryption = \"preferred\"\n");

        config.encryption = Encryption::Required;
        let table = adapted("encryption = 'required'\ntrusted_networks = []\n", &config).unwrap();
        assert_eq!(table.to_string(), "encryption = \"required\"\n");
    }
}
