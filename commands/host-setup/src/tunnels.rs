//! Checks that this host can run WireGuard if it needs it.

use std::fmt::Display;

use netlink::{Handle, features};
use node_api::Problem;
use node_api::config::{Config, Encryption};
use node_api::status::Status;
use node_api::trust::{PeerPosition, Trust};
use node_api::tunnels::EncryptionMode;
use overlay_daemon::commands::has_wireguard;
use overlay_daemon::inspect::{self, Uplink};

pub const ENCRYPTION: &str = "encryption";
pub const TRUSTED_NETWORKS: &str = "trusted_networks";

/// How to mark a network as trusted, worded for `init` and `upgrade`, for `join`, and for
/// `config set`.
pub const TRUST_BY_OPTION: &str = "pass --trusted-network CIDR";
pub const TRUST_AT_JOIN: &str =
    "pass --trusted-network CIDR, and add it to \"trusted_networks\" on the other nodes";
pub const TRUST_IN_FILE: &str = "add it to \"trusted_networks\"";

/// Where this host may send unencrypted packets. Without an uplink, only the settings count.
pub fn trust(config: &Config) -> Trust {
    uplink(config).map_or_else(|| Trust::of_settings(config), |uplink| uplink.trust)
}

/// The mode in which the daemon will start with this configuration.
pub fn expected_mode(config: &Config) -> EncryptionMode {
    EncryptionMode::at_start(config, &trust(config))
}

/// `None` if there is no uplink. The daemon reports that problem itself.
fn uplink(config: &Config) -> Option<Uplink> {
    inspect::uplink(&mut Handle::new().ok()?, config).ok()
}

/// Returns whether this node needs WireGuard with `config`, and fails if it needs it but cannot
/// start it. Without the `status` of a running daemon, the peers are unknown.
pub fn check_need(
    config: &Config,
    status: Option<&Status>,
    how_to_trust: &str,
) -> Result<bool, Problem> {
    let Some(Uplink {
        trust, endpoints, ..
    }) = uplink(config)
    else {
        return Ok(false);
    };
    let addresses = status.into_iter().flat_map(Status::peer_addresses);
    let peers = addresses.map(|peer| PeerPosition::at(peer, &endpoints));
    let Some(cause) = trust.tunnel_need(peers) else {
        return Ok(false);
    };
    check_possible(config, &trust, cause, how_to_trust)?;
    Ok(true)
}

/// Fails if this host cannot start WireGuard. The error message gives `cause` as the reason why
/// WireGuard is needed. As a side effect, the check loads WireGuard's kernel module.
pub fn check_possible(
    config: &Config,
    trust: &Trust,
    cause: impl Display,
    how_to_trust: &str,
) -> Result<(), Problem> {
    let (obstacle, mut remedy) = match config.tunnel_obstacle(trust.is_trusting()) {
        Some(obstacle) => (obstacle.to_string(), "change that setting".to_owned()),
        None if has_wireguard() => return Ok(()),
        None => (
            "this kernel has no WireGuard".to_owned(),
            features::WIREGUARD.remedy(),
        ),
    };
    if config.encryption == Encryption::Auto {
        remedy += &format!("; if you trust the network instead, {how_to_trust}");
    }
    let subject = format!("traffic between nodes must be encrypted because {cause}");
    Err(Problem::new(subject, obstacle).with_remedy(remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn multicast_on_a_public_address_is_refused_with_both_remedies() {
        let config = Config {
            multicast: true,
            ..Config::default()
        };
        let trust = Trust::new(&config, &["192.0.2.1".parse().unwrap()], &[]);
        let refusal = check_possible(&config, &trust, trust.exposure.unwrap(), TRUST_BY_OPTION);
        let text = refusal.unwrap_err().to_string();
        for part in ["192.0.2.1", "\"multicast\"", "--trusted-network CIDR"] {
            assert!(text.contains(part), "{text}");
        }
    }
}
