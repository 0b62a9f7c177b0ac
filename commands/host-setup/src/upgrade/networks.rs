//! Sets `trusted_networks` as part of an upgrade. The previous release rejects that key, so the
//! operator cannot set it beforehand.

use std::ffi::OsStr;

use cli_common::output::{Failure, Result, print};
use diagnosis::client;
use ipnetwork::IpNetwork;
use node_api::config::{Config, ConfigText, SettingKey};
use node_host::host_addresses;
use procfs::process::Process;

use crate::config::{ChangeOptions, change};
use crate::draft::string_array;
use crate::settings::Settings;
use crate::tunnels::TRUSTED_NETWORKS;

/// A new value for `trusted_networks`.
pub struct NewNetworks {
    /// The list as a TOML array.
    value: String,
}

impl NewNetworks {
    pub fn new(networks: &[IpNetwork]) -> Self {
        Self {
            value: string_array(networks).to_string(),
        }
    }

    /// Returns the list from `HEDDLE_TRUSTED_NETWORKS` if the variable is set for this command but
    /// not for the running daemon. The upgrade's checks use that list, so it must be saved in the
    /// file for the new daemon to use too. Returns `None` if the daemon is stopped.
    pub async fn of_environment(config: &Config) -> Option<Self> {
        let variable = SettingKey::new(TRUSTED_NETWORKS).overriding_variable()?;
        let daemon = client::daemon_process(&config.run_dir).await?;
        let variables = Process::new(daemon.as_raw()).ok()?.environ().ok()?;
        if variables.contains_key(OsStr::new(&variable)) {
            return None;
        }
        config.trusted_networks.as_deref().map(Self::new)
    }

    /// The configuration that would result from [`Self::store`]. Writes nothing.
    pub fn configuration(&self, settings: &Settings) -> Result<Config> {
        self.edited_text(settings)?
            .load_with_placeholders(settings, host_addresses)
            .map_err(Failure::configuration)
    }

    /// Saves the list in the configuration file. Install the new binaries first, because the
    /// previous release rejects the key.
    pub fn store(&self, settings: &Settings) -> Result<()> {
        self.edited_text(settings)?.write_keeping_permissions()?;
        print(&format!("saved: {TRUSTED_NETWORKS} = {}", self.value))
    }

    /// Applies the list as `heddle config set` does. The running daemon must already support
    /// `trusted_networks`.
    pub async fn apply(&self, settings: &Settings, no_firewall: bool) -> Result<()> {
        let edit = (SettingKey::new(TRUSTED_NETWORKS), Some(self.value.clone()));
        let options = ChangeOptions {
            no_firewall,
            ..ChangeOptions::default()
        };
        change(vec![edit], options, settings).await.map(drop)
    }

    fn edited_text(&self, settings: &Settings) -> Result<ConfigText> {
        let mut text = settings.read_text()?;
        text.assign(&SettingKey::new(TRUSTED_NETWORKS), &self.value)
            .map_err(Failure::configuration)?;
        Ok(text)
    }
}
