//! `heddle config`: shows, changes, checks or creates the configuration.

use std::io;
use std::path::Path;
use std::process::ExitCode;

use clap::Subcommand;
use cli_common::output::{Failure, Result, counted, print, print_error};
use host_setup::Settings;
use host_setup::config::{self, ChangeOptions, Edit, change, effective, validate};
use itertools::Itertools;
use node_api::config::{Config, SettingKey};

/// The limit for a value on standard input, in bytes.
const MAX_INPUT: u64 = 64 << 10;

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
            Self::Set { pairs, options } => change(assignments(&pairs)?, options, settings).await,
            Self::Unset { keys, options } => {
                let removals = keys.iter().map(|key| (SettingKey::new(key), None));
                change(removals.collect(), options, settings).await
            }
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

/// Parses the `KEY VALUE` pairs of `heddle config set`. A value of `-` is read from standard input.
fn assignments(pairs: &[String]) -> Result<Vec<Edit>> {
    if !pairs.len().is_multiple_of(2) {
        return Err(Failure::usage(
            "each key takes one value: separate the items of a list with commas, and quote a value with spaces",
        ));
    }
    if pairs.iter().filter(|word| *word == "-").count() > 1 {
        return Err(Failure::usage(
            "standard input holds only one value: use - only once",
        ));
    }
    let mut edits = Vec::new();
    for (key, value) in pairs.iter().tuples() {
        let value = if value == "-" {
            read_value()?
        } else {
            value.clone()
        };
        edits.push((SettingKey::new(key), Some(value)));
    }
    Ok(edits)
}

fn read_value() -> Result<String> {
    let text = io::read_to_string(io::Read::take(io::stdin(), MAX_INPUT + 1))?;
    if text.len() as u64 > MAX_INPUT {
        return Err(Failure::usage(format!(
            "standard input has more than {MAX_INPUT} bytes: pass only the value"
        )));
    }
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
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

fn init(path: &Path) -> Result {
    config::create(path)?;
    print(&format!(
        "created {}: run `heddle init` or `heddle join TOKEN`, or give all nodes the same \"electors\" and \"keys\" with `heddle config set`",
        path.display()
    ))?;
    Ok(ExitCode::SUCCESS)
}
