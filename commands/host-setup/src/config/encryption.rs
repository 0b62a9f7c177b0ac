//! The part of `heddle config set` that concerns encryption: the legacy values `"off"` and
//! `"preferred"`, and changes that need WireGuard.

use cli_common::output::{Failure, Result};
use local_node::api;
use node_api::config::{Config, EncryptionLevel, SettingKey};

use crate::tunnels::{self, ENCRYPTION};

/// The encryption level that an edit selects, if it sets `encryption` to the legacy value `"off"`
/// or `"preferred"`.
pub fn former_value(key: &SettingKey, typed: Option<&str>) -> Option<EncryptionLevel> {
    let word = typed?.trim().trim_matches(['"', '\'']);
    [EncryptionLevel::Off, EncryptionLevel::Preferred]
        .into_iter()
        .find(|level| key.top_level() == ENCRYPTION && level.word() == word)
}

/// Explains to the operator what a legacy value means in the resulting configuration.
pub fn meaning(level: EncryptionLevel, new: &Config) -> String {
    let effect = match (level, new.encryption_level()) {
        (_, EncryptionLevel::Preferred) => {
            "with an empty \"trusted_networks\": all traffic between nodes is encrypted"
        }
        (EncryptionLevel::Preferred, _) => {
            "with an empty \"trusted_networks\", but the list that you have given overrides that"
        }
        _ => "here: traffic between nodes is still encrypted outside \"trusted_networks\"",
    };
    format!("\"{}\" means \"auto\" {effect}", level.word())
}

/// Fails if the new configuration needs WireGuard and this node cannot start WireGuard. If the old
/// configuration also fails this check, the change is allowed.
pub async fn check_change(old: &Config, new: &Config) -> Result<()> {
    let status = api::status(old).await.ok();
    let check = |config| tunnels::check_need(config, status.as_ref(), tunnels::TRUST_IN_FILE);
    match check(new) {
        Err(problem) if check(old).is_ok() => Err(Failure::configuration(problem)),
        _ => Ok(()),
    }
}
