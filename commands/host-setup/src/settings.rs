//! Loads the configuration that a command was pointed to.

use std::path::PathBuf;

use cli_common::output::{Failure, Result};
use node_api::config::Config;
use node_host::host_addresses;
use serde::Serialize;

/// The path of the configuration file, and the settings that the command line overrides. Only the
/// overrides are serialized.
#[derive(Debug, Serialize)]
pub struct Settings {
    #[serde(skip)]
    pub config: PathBuf,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub underlay: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run_dir: Option<PathBuf>,
}

impl Settings {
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
