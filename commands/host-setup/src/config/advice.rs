//! What else the operator has to do after a setting has changed.

use node_api::config::{Config, EncryptionLevel, SettingKey};
use overlay_daemon::commands::CLUSTER_KEYS;

/// Whether all nodes need the same value of this setting to work together.
pub fn is_needed_everywhere(key: &SettingKey) -> bool {
    CLUSTER_KEYS.contains(&key.top_level()) || key.top_level() == "trusted_networks"
}

/// Whether `heddle join` copies this setting from the cluster to the joining host.
pub fn is_inherited(key: &SettingKey) -> bool {
    is_needed_everywhere(key) || matches!(key.top_level(), "direct_access" | "prefer_ipv4")
}

pub fn of(key: &SettingKey, new: &Config, is_in_cluster: bool) -> Option<&'static str> {
    let name = key.top_level();
    let is_shared = is_inherited(key);
    if !is_in_cluster {
        return is_shared.then_some("`heddle join` takes this setting from the cluster instead");
    }
    Some(match name {
        "routing" => {
            "set the same value on all other hosts. While the values differ, traffic within a LAN can stop for 25 s, unless all hosts have uplink_source in disabled_guards"
        }
        // An empty list cannot cut off a peer: this host then encrypts all traffic, and its peers
        // follow suit.
        "trusted_networks" if new.encryption_level() == EncryptionLevel::Off => {
            "set the same value on all other hosts: two nodes have no path while only one of them trusts both of their addresses"
        }
        "prefer_ipv4" => {
            "this applies only to containers that start from now on; set the same value on all other hosts that have IPv4"
        }
        "metrics_port" if new.metrics_port.is_some() => {
            "this port has no authentication, so it was not opened in the firewall: allow it for your monitoring server"
        }
        "source_check" | "source_exemptions" | "ingress_policy" | "chained_plugins"
        | "reserved_addresses" => "this applies only to containers that start from now on",
        _ if is_shared => "set the same value on all other hosts",
        _ => return None,
    })
}
