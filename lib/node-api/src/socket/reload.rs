//! Whether the daemon would accept its configuration file in a reload.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// `POST` here to check the configuration file.
pub const CHECK_RELOAD: &str = "/check-reload";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReloadVerdict {
    /// The canonical path of the file that the daemon reads.
    pub file: PathBuf,
    /// Why the daemon refuses a change in the file, with the remedy.
    pub refusal: Option<String>,
}

/// `POST` a JSON string here to check a configuration that has not been written to the file yet.
pub const CHECK_PROPOSAL: &str = "/check-proposal";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ProposalVerdict {
    #[serde(flatten)]
    pub reload: ReloadVerdict,
    /// Whether the daemon is already running with the settings in this text.
    pub is_in_force: bool,
    /// The settings with which the daemon runs. Secrets are redacted.
    pub settings: toml::Table,
}
