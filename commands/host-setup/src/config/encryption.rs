//! The part of `heddle config set` that concerns encryption: the legacy values `"off"` and
//! `"preferred"`, and changes that need WireGuard.

use cli_common::output::{Failure, Result};
use diagnosis::api;
use netlink::Handle;
use node_api::Problem;
use node_api::config::{Config, EncryptionLevel, SettingKey};
use node_api::status::Status;
use overlay_daemon::inspect;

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
    // Without a running daemon the peers are unknown, so only this node's own addresses are
    // checked.
    let status = api::status(old).await.ok();
    let check = |config: &Config| -> std::result::Result<(), Problem> {
        // Skip the check if there is no uplink. The daemon reports that problem itself.
        let Ok(uplink) = inspect::uplink(&mut Handle::new()?, config) else {
            return Ok(());
        };
        let trust = tunnels::trust(config, &uplink);
        let addresses = status.iter().flat_map(Status::peer_addresses);
        match trust.cause_among(&uplink.endpoints, addresses) {
            Some(cause) => tunnels::check_possible(config, &trust, cause, tunnels::TRUST_IN_FILE),
            None => Ok(()),
        }
    };
    match check(new) {
        Err(problem) if check(old).is_ok() => Err(Failure::configuration(problem)),
        _ => Ok(()),
    }
}
