//! Whether the daemon would accept its configuration file in a reload.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The route, for `POST`.
pub const CHECK_RELOAD: &str = "/check-reload";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReloadVerdict {
    /// The canonical path of the file that the daemon reads.
    pub file: PathBuf,
    /// Why the daemon refuses a change in the file, with the remedy.
    pub refusal: Option<String>,
}

/// The route that judges a text which is not in the file yet, for `POST` with a JSON string.
pub const CHECK_PROPOSAL: &str = "/check-proposal";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ProposalVerdict {
    #[serde(flatten)]
    pub reload: ReloadVerdict,
    /// Whether the daemon already runs as it would with this text.
    pub is_in_force: bool,
    /// The settings with which the daemon runs. Secrets are redacted.
    pub settings: toml::Table,
}
