//! Loads the configuration from the `--config` file and the command-line overrides.

use std::path::PathBuf;

use clap::Args;
use cli_common::output::{Failure, Result};
use node_api::config::{Config, ConfigText};
use node_host::host_addresses;
use serde::Serialize;

/// The default configuration file, which heddle.service uses.
pub const UNIT_CONFIG: &str = "/etc/heddle/heddle.toml";

/// The path of the configuration file, and the settings that the command line overrides. Only the
/// overrides are serialized.
#[derive(Debug, Args, Serialize)]
#[command(next_help_heading = "Configuration options")]
pub struct Settings {
    /// Path to the configuration file
    #[arg(long, global = true, default_value = UNIT_CONFIG, env = "HEDDLE_CONFIG")]
    #[serde(skip)]
    pub config: PathBuf,
    /// This node's name (overrides the `node_name` setting)
    #[arg(long, global = true)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_name: Option<String>,
    /// Interface, address or range that connects to the other nodes (overrides the `underlay`
    /// setting)
    #[arg(long, global = true)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub underlay: Option<String>,
    /// Directory of the daemon's socket (overrides the `run_dir` setting)
    #[arg(long, global = true)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run_dir: Option<PathBuf>,
}

impl Settings {
    /// Reads the configuration file for editing, without the overrides.
    pub(crate) fn read_text(&self) -> Result<ConfigText> {
        ConfigText::read(&self.config).map_err(Failure::configuration)
    }

    /// Reads the configuration file and applies the command-line overrides.
    pub fn load(&self) -> Result<Config> {
        Config::load(&self.config, self, host_addresses).map_err(Failure::configuration)
    }

    /// Like [`Self::load`], but falls back to the defaults if there is no configuration file.
    pub fn load_optional(&self) -> Result<Config> {
        if self.config.exists() {
            return self.load();
        }
        let mut config = Config::default();
        if let Some(run_dir) = &self.run_dir {
            config.run_dir = run_dir.clone();
        }
        Ok(config)
    }
}
