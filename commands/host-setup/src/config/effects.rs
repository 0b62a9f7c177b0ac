//! Warnings for changes whose effect is easy to miss. `heddle init` and `heddle join` write several
//! settings whose built-in default is more open, or turns a feature off.

use node_api::config::{Config, EncryptionLevel, MembershipKind, SettingKey};

const OPEN_TO_ALL: &str =
    "any machine with a route can now reach all ports of this host's containers";

/// What changes because `key` was removed from the file. `old` is `None` if the file was invalid.
pub fn of_removal(key: &SettingKey, old: Option<&Config>, new: &Config) -> Option<String> {
    let value = |config: &Config| key.find(&toml::Table::try_from(config).ok()?).cloned();
    let is_unchanged = |old: &Config| match key.top_level() {
        // "preferred" is read as "auto".
        "encryption" => old.encryption_level() == new.encryption_level(),
        _ => value(old) == value(new),
    };
    if old.is_some_and(is_unchanged) {
        return None;
    }
    let has_kubernetes = new.membership == MembershipKind::Kubernetes;
    let is_trusting = new.encryption_level() == EncryptionLevel::Off;
    let effect = match key.top_level() {
        "direct_access" if new.is_routed() => {
            return Some(format!(
                "{OPEN_TO_ALL}; to restrict that, list the allowed networks in \"direct_access\""
            ));
        }
        "direct_access" => {
            return Some(format!(
                "{OPEN_TO_ALL}; to allow only published ports, run `heddle config set direct_access '[]'`"
            ));
        }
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
        "network_policy" if has_kubernetes => "this node no longer enforces NetworkPolicies",
        "external_ip_ranges" if new.services => {
            "Services may now claim any external IP except node addresses"
        }
        "node_port_addresses" if new.services => {
            "NodePorts are now open on the node's InternalIP and ExternalIP"
        }
        _ => return None,
    };
    Some(format!("without \"{key}\", {effect}"))
}

/// An empty `direct_access` admits everyone once the containers' addresses are routed, so changing
/// `routing` or `bgp` can open all ports.
pub fn of_routing(old: &Config, new: &Config) -> Option<String> {
    let is_opened = old.admitted_networks().is_some() && new.admitted_networks().is_none();
    (is_opened && new.direct_access.is_some()).then(|| {
        format!(
            "{OPEN_TO_ALL}, because an empty \"direct_access\" allows that with BGP or native routing; to restrict it, list the allowed networks"
        )
    })
}

#[cfg(test)]
mod tests {
    use node_api::config::{Encryption, Routing};

    use super::*;

    /// What `heddle init --encrypt --multicast` would write on a host in a VPN.
    fn initialized() -> Config {
        Config {
            direct_access: Some(Vec::new()),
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
            "direct_access",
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

    #[test]
    fn native_routing_opens_only_an_empty_list() {
        let native = |config: &Config| Config {
            routing: Routing::Native,
            ..config.clone()
        };
        let mut old = initialized();
        assert!(of_routing(&old, &native(&old)).is_some());
        assert_eq!(of_routing(&native(&old), &old), None);
        old.direct_access = Some(vec!["192.0.2.0/24".parse().unwrap()]);
        assert_eq!(of_routing(&old, &native(&old)), None);
    }
}
