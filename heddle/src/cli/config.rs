//! `heddle config`: shows, changes, checks or creates the configuration.

mod advice;
mod change;
mod effects;
mod reload;

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::ExitCode;

use clap::Subcommand;
use cli_common::output::{Failure, Result, counted, print, print_error};
use diagnosis::client;
use hyper::Method;
use node_api::Problem;
use node_api::config::{Config, ConfigText, SettingKey, new_configuration};
use node_api::socket::reload::{CHECK_RELOAD, ReloadVerdict};
use node_host::host_addresses;
use overlay_daemon::commands::check_membership_files;

use self::change::{Change, ChangeOptions};
use super::Settings;

#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Change a setting on this host, open the ports that it needs, and reload the daemon
    Set {
        /// A setting, such as routing or bgp.asn, and its value. Give several pairs to change them
        /// together. Separate list items with commas. Use - to read a value from standard input
        #[arg(required = true, num_args = 2.., value_names = ["KEY", "VALUE"], allow_negative_numbers = true)]
        pairs: Vec<String>,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Print a setting's value, or its default; exits with 1 if it has neither
    Get {
        /// A setting, such as routing or bgp.asn
        key: String,
    },
    /// Reset settings to their defaults, and reload the daemon
    Unset {
        /// Settings, such as routing or bgp.asn
        #[arg(required = true, value_name = "KEY")]
        keys: Vec<String>,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Print the effective configuration, without its secrets
    #[command(aliases = ["list", "ls"])]
    Show,
    /// Validate the configuration and the files that it refers to; print the effective
    /// configuration, or the first error
    Check,
    /// Create the configuration file, with a new gossip key
    Init,
}

impl ConfigCommand {
    pub(super) async fn run(self, settings: &Settings) -> Result {
        match self {
            Self::Set { pairs, options } => Change::set(&pairs, options)?.apply(settings).await,
            Self::Unset { keys, options } => Change::unset(&keys, options).apply(settings).await,
            Self::Get { key } => get(&SettingKey::new(&key), settings),
            Self::Show => {
                print(toml::to_string(&effective(settings)?)?.trim_end())?;
                Ok(ExitCode::SUCCESS)
            }
            Self::Check => check(&settings.load()?, &settings.config).await,
            Self::Init => init(&settings.config),
        }
    }
}

fn get(key: &SettingKey, settings: &Settings) -> Result {
    key.check_known(&settings.config)
        .map_err(Failure::configuration)?;
    match key.find(&toml::Table::try_from(effective(settings)?)?) {
        Some(toml::Value::String(text)) => print(text)?,
        Some(value) => print(&value.to_string())?,
        None => return Ok(ExitCode::FAILURE),
    }
    Ok(ExitCode::SUCCESS)
}

/// Loads the effective configuration, even if the host isn't in a cluster yet.
fn effective(settings: &Settings) -> Result<Config> {
    let text = ConfigText::read(&settings.config).map_err(Failure::configuration)?;
    if text.names_cluster() {
        return settings.load();
    }
    change::check_not_kubernetes(settings, &text)?;
    text.load_with_placeholders(settings, host_addresses)
        .map_err(Failure::configuration)
}

/// Checks the files that the configuration refers to, and returns all warnings. A missing file is
/// only a warning, but the files' contents are then left unchecked.
fn check_files(config: &Config) -> Result<Vec<Problem>> {
    let mut warnings = config.warnings.clone();
    match config.missing_file().map_err(Failure::configuration)? {
        Some(missing) => warnings.push(missing),
        None => check_membership_files(config).map_err(Failure::configuration)?,
    }
    Ok(warnings)
}

/// `heddle config check`: prints the effective configuration, and the verdict as its last line. The
/// verdict is a comment, so that the output is TOML.
async fn check(config: &Config, path: &Path) -> Result {
    let warnings = validate(config, path).await?;
    print(&config.to_toml()?)?;
    for warning in &warnings {
        print_error(&format!("warning: {warning}"));
    }
    let with_warnings = match warnings.len() {
        0 => String::new(),
        count => format!(", with {}", counted(count, "warning")),
    };
    print(&format!("# {} is valid{with_warnings}", path.display()))?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the warnings, or the first error. An edit that the running daemon would refuse is an
/// error too.
pub async fn validate(config: &Config, path: &Path) -> Result<Vec<Problem>> {
    config.check_mistakes().map_err(Failure::configuration)?;
    let mut warnings = check_files(config)?;
    match reload_refusal(config, path).await {
        Ok(None) => {}
        Ok(Some(refusal)) => return Err(Failure::configuration(refusal)),
        Err(error) => warnings.push(Problem::new(
            "cannot tell whether a reload would be refused",
            error,
        )),
    }
    Ok(warnings)
}

/// Why the daemon using this file would refuse to reload it. `None` if it wouldn't refuse, or if no
/// daemon uses the file.
pub async fn reload_refusal(
    config: &Config,
    path: &Path,
) -> std::result::Result<Option<String>, client::Error> {
    let verdict = reload_verdict(config, path).await?;
    Ok(verdict.and_then(|verdict| verdict.refusal))
}

/// Returns `None` if no daemon uses the file. Also tries the default `run_dir`, where the daemon
/// still listens if `run_dir` itself is the setting that changed.
async fn reload_verdict(
    config: &Config,
    path: &Path,
) -> std::result::Result<Option<ReloadVerdict>, client::Error> {
    for run_dir in [&config.run_dir, &Config::default().run_dir] {
        let body = match client::request(run_dir, Method::POST, CHECK_RELOAD).await {
            Ok((status, body)) if status.is_success() => body,
            // No daemon listens there, or it's 0.2.0 or older and lacks the route.
            Ok(_) | Err(client::Error::Connect { .. }) => continue,
            Err(error) => return Err(error),
        };
        let verdict: ReloadVerdict = serde_json::from_slice(&body)?;
        if is_daemons_file(path, &verdict) {
            return Ok(Some(verdict));
        }
    }
    Ok(None)
}

/// A path that can't be resolved, such as a pipe, is never the daemon's file.
fn is_daemons_file(path: &Path, verdict: &ReloadVerdict) -> bool {
    path.canonicalize().is_ok_and(|path| path == verdict.file)
}

/// `heddle config init`: creates the configuration file with a new key. Does not replace an
/// existing file.
fn init(path: &Path) -> Result {
    let failed = |error: io::Error| {
        let remedy = match error.kind() {
            ErrorKind::PermissionDenied => ": run this command as root, with sudo",
            _ => "",
        };
        Failure::new(format!("cannot create {}: {error}{remedy}", path.display()))
    };
    let text = new_configuration()?;
    fs::create_dir_all(path.parent().unwrap_or(path)).map_err(failed)?;
    // Only the owner may read the file, since it contains the gossip key.
    let mut file = fs::File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .map_err(failed)?;
    file.write_all(text.as_bytes()).map_err(failed)?;
    print(&format!(
        "created {}: run `heddle init` or `heddle join TOKEN`, or give all nodes the same \"electors\" and \"keys\" with `heddle config set`",
        path.display()
    ))?;
    Ok(ExitCode::SUCCESS)
}
