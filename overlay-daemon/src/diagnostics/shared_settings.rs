//! The settings that should be the same on all nodes, for `heddle cluster status` to compare.

use ipnetwork::IpNetwork;
use itertools::Itertools;
use node_api::config::{Config, Encryption, MembershipKind, Routing};
use node_api::status::{SharedSettings, UNSET};
use node_api::tunnels::EncryptionMode;

use crate::core::settings_table;

/// Returns the shared settings that have an effect in this configuration. They are sent
/// unencrypted, so they must not include secrets.
///
/// The ranges, the keys, and the gossip and probe ports are omitted, because nodes that disagree on
/// them can't talk to each other anyway.
pub(super) fn of(config: &Config, mode: EncryptionMode) -> SharedSettings {
    let mut keys = vec!["multicast", "names"];
    if mode.has_tunnels() {
        keys.push("wireguard_port");
    }
    if config.encryption != Encryption::Required {
        keys.push("routing");
        if config.routing != Routing::Native {
            keys.extend(["vni", "vxlan_port"]);
        }
    }
    if config.names {
        keys.push("names_domain");
    }
    match config.membership {
        MembershipKind::Gossip | MembershipKind::Etcd => keys.push("quarantine_seconds"),
        MembershipKind::Kubernetes => keys.extend(["network_policy", "services"]),
        MembershipKind::Static => {}
    }
    let values = settings_table(config);
    let mut settings = SharedSettings::new();
    for key in keys {
        let text = match values.get(key) {
            Some(toml::Value::String(text)) => text.clone(),
            Some(value) => value.to_string(),
            None => UNSET.to_owned(),
        };
        settings.insert(key.to_owned(), text);
    }
    let level = config.encryption_level();
    settings.insert("encryption".to_owned(), level.word().to_owned());
    let direct_access = list(config.admitted_networks().as_deref());
    settings.insert("direct_access".to_owned(), direct_access);
    // Compare `trusted_networks` only as configured. Its default is expected to differ between
    // hosts inside and outside a VPN.
    if config.encryption == Encryption::Auto {
        let trusted = list(config.trusted_networks.as_deref());
        settings.insert("trusted_networks".to_owned(), trusted);
    }
    settings
}

/// Formats a list in `heddle config set` syntax, sorted so that order doesn't affect comparisons.
fn list(networks: Option<&[IpNetwork]>) -> String {
    match networks {
        None => UNSET.to_owned(),
        Some([]) => "[]".to_owned(),
        Some(networks) => networks.iter().sorted().dedup().join(","),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_without_effect_are_left_out() {
        let mut config = Config::default();
        let plain = of(&config, EncryptionMode::Off);
        assert_eq!(plain["routing"], "auto");
        assert_eq!(plain["vxlan_port"], "8472");
        assert!(!plain.contains_key("wireguard_port") && !plain.contains_key("names_domain"));

        config.encryption = Encryption::Required;
        let encrypted = of(&config, EncryptionMode::Required);
        assert_eq!(encrypted["wireguard_port"], "7950");
        assert!(!encrypted.contains_key("routing") && !encrypted.contains_key("vni"));
    }

    #[test]
    fn default_encryption_matches_that_of_the_previous_release() {
        let with_tunnels = of(&Config::default(), EncryptionMode::Preferred);
        assert_eq!(with_tunnels["encryption"], "off");
        assert_eq!(with_tunnels["trusted_networks"], UNSET);
    }

    #[test]
    fn order_of_networks_makes_no_difference() {
        let networks = ["192.168.1.0/24", "10.8.0.0/24"].map(|text| text.parse().unwrap());
        let config = Config {
            direct_access: Some(networks.into()),
            ..Config::default()
        };
        assert_eq!(
            of(&config, EncryptionMode::Off)["direct_access"],
            "10.8.0.0/24,192.168.1.0/24"
        );
    }
}
