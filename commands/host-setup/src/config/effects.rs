//! Warns when removing a setting turns a feature off or falls back to a less strict default.

use node_api::config::{Config, EncryptionLevel, MembershipKind, SettingKey};

/// What changes because `key` was removed from the file. `old` is `None` if the file was invalid.
pub fn of_removal(key: &SettingKey, old: Option<&Config>, new: &Config) -> Option<String> {
    let value = |config: &Config| key.find(&toml::Table::try_from(config).ok()?).cloned();
    let is_unchanged = |old: &Config| match key.top_level() {
        // Compare the levels, because "preferred" is parsed as "auto", so the values look equal.
        "encryption" => old.encryption_level() == new.encryption_level(),
        _ => value(old) == value(new),
    };
    if old.is_some_and(is_unchanged) {
        return None;
    }
    let has_kubernetes = new.membership == MembershipKind::Kubernetes;
    let is_trusting = new.encryption_level() == EncryptionLevel::Off;
    let effect = match key.top_level() {
        "direct_access" if has_kubernetes => "any machine with a route can reach this node's pods",
        "encryption" if is_trusting => "this host does not encrypt traffic within trusted networks",
        "trusted_networks" if is_trusting => {
            "this host trusts only the default networks: the private ranges, and a VPN's"
        }
        "underlay" if is_trusting => {
            "the daemon now chooses the interface; if it was a VPN, container traffic can leave that VPN unencrypted"
        }
        "public_address" => "other nodes now look for this host at its local address",
        "ingress_policy" => "new containers accept connections from all other containers",
        "chained_plugins" => "new containers start without these plugins and their restrictions",
        "names" => "containers on this host no longer resolve the cluster's names",
        "prefer_ipv4" => "new containers try IPv6 first, which a server on 0.0.0.0 refuses",
        "multicast" => "multicast no longer passes between this host and other nodes",
        "automatic_electors" => "this host no longer adds electors as the cluster grows",
        "node_port_addresses" if new.services => {
            "NodePorts are now open on the node's InternalIP and ExternalIP"
        }
        _ => return None,
    };
    Some(format!("without \"{key}\", {effect}"))
}

#[cfg(test)]
mod tests {
    use node_api::config::Encryption;

    use super::*;

    /// What `heddle init --encrypt --multicast` would write on a host in a VPN.
    fn initialized() -> Config {
        Config {
            names: true,
            prefer_ipv4: true,
            automatic_electors: true,
            encryption: Encryption::Required,
            multicast: true,
            underlay: Some("tailscale0".into()),
            ..Config::default()
        }
    }

    #[test]
    fn removal_of_what_init_writes_is_explained_once() {
        let defaults = Config::default();
        for name in [
            "names",
            "prefer_ipv4",
            "automatic_electors",
            "encryption",
            "multicast",
            "underlay",
        ] {
            let key = SettingKey::new(name);
            let effect = of_removal(&key, Some(&initialized()), &defaults);
            assert!(effect.is_some(), "{name}");
            assert!(of_removal(&key, None, &defaults).is_some(), "{name}");
            assert_eq!(of_removal(&key, Some(&defaults), &defaults), None, "{name}");
        }
    }
}
