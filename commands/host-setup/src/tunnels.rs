//! Predicts whether this host's daemon will run WireGuard, and checks that it can.

use std::fmt::Display;

use netlink::{Handle, features};
use node_api::Problem;
use node_api::config::{Config, Encryption};
use node_api::trust::Trust;
use overlay_daemon::commands::has_wireguard;
use overlay_daemon::inspect::{self, Uplink};

pub const ENCRYPTION: &str = "encryption";
pub const TRUSTED_NETWORKS: &str = "trusted_networks";

/// How to mark a network as trusted, worded for `init`, `join` and `config set` respectively.
pub const TRUST_AT_INIT: &str = "pass --trusted-network CIDR";
pub const TRUST_AT_JOIN: &str =
    "pass --trusted-network CIDR, and add it to \"trusted_networks\" on the other nodes";
pub const TRUST_IN_FILE: &str = "add it to \"trusted_networks\"";

pub fn trust(config: &Config, uplink: &Uplink) -> Trust {
    Trust::new(config, &uplink.endpoints, &uplink.vpn_ranges)
}

/// Whether this host must encrypt the traffic to all peers. False if it has no uplink.
pub fn is_exposed(config: &Config) -> bool {
    let uplink = Handle::new()
        .ok()
        .and_then(|mut handle| inspect::uplink(&mut handle, config).ok());
    uplink.is_some_and(|uplink| !trust(config, &uplink).is_trusting())
}

/// Predicts whether the daemon will start tunnels because this host is exposed, and sets
/// `has_automatic_tunnels` if so. The daemon does that unless a setting rules out WireGuard.
/// Returns the uplink as the daemon will see it, since its MTU depends on whether there are
/// tunnels.
pub fn anticipate(config: &mut Config) -> Result<Uplink, Problem> {
    let mut handle = Handle::new()?;
    let uplink = inspect::uplink(&mut handle, config)?;
    if trust(config, &uplink).is_trusting() || config.tunnel_obstacle(false).is_some() {
        return Ok(uplink);
    }
    config.has_automatic_tunnels = true;
    inspect::uplink(&mut handle, config)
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
        let refusal = check_possible(&config, &trust, trust.exposure.unwrap(), TRUST_AT_INIT);
        let text = refusal.unwrap_err().to_string();
        for part in ["192.0.2.1", "\"multicast\"", "--trusted-network CIDR"] {
            assert!(text.contains(part), "{text}");
        }
    }
}
