//! Keeps secrets out of a report.

use node_api::config::{ChainedPlugin, Config, REDACTED};
use serde_json::Value;

/// The sysctls that a report contains, as a regular expression. Some others are keys, and each
/// kernel may add more.
pub const SYSCTLS: &str = concat!(
    r"^net\.(",
    r"bridge\.|netfilter\.nf_conntrack_|ipv[46]\.neigh\.default\.|",
    r"core\.([rw]mem_(max|default)|optmem_max|netdev_max_backlog|somaxconn|bpf_jit_enable)$|",
    r"ipv4\.(ip_(forward|local_port_range|nonlocal_bind|no_pmtu_disc)|tcp_mtu_probing|vs\.conntrack)$|",
    r"ipv[46]\.(fib_multipath_hash_policy|nexthop_compat_mode|icmp.rate(limit|mask))$|",
    r"ipv[46]\.conf\..*\.(forwarding|rp_filter|src_valid_mark|route_localnet|accept_local|",
    r"(accept|send)_redirects|proxy_(arp|ndp)|arp_(announce|filter|ignore|notify)|",
    r"accept_(ra|dad)|disable_ipv6|mtu)$)",
);

/// The configuration without the options of other projects' plugins, and without credentials in
/// URLs. Its own secrets are never serialized.
pub fn config(config: &Config) -> Config {
    let mut config = config.clone();
    config.chained_plugins.iter_mut().for_each(plugin);
    for url in &mut config.etcd_endpoints {
        if let Some((_, host)) = url.rsplit_once('@') {
            *url = format!("{REDACTED}@{host}");
        }
    }
    config
}

/// Removes the options of other projects' plugins from every list of a conflist.
pub fn conflist(mut conflist: Value) -> Value {
    let values = conflist.as_object_mut().into_iter().flatten();
    let lists = values.filter_map(|(_, value)| value.as_array_mut());
    let entries = lists.flatten().filter_map(Value::as_object_mut);
    entries.for_each(plugin);
    conflist
}

/// Any option of another project's plugin could be a credential.
fn plugin(entry: &mut ChainedPlugin) {
    let kind = entry.get("type").and_then(Value::as_str);
    if kind.is_some_and(|kind| kind.starts_with("heddle-")) {
        return;
    }
    for (key, value) in entry {
        if key != "type" && !value.is_boolean() && !value.is_number() {
            *value = REDACTED.into();
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn foreign_plugins_and_urls_lose_their_credentials() {
        let foreign = json!({"type": "mesh", "auth": {"token": "hunter2"}, "mtu": 1400});
        let own = json!({"type": "heddle-bridge", "bridge": "cbr0"});
        let list = json!({"plugins": [own, foreign], "heddle.dev/chainedPlugins": [foreign]});
        let list = conflist(list);
        assert_eq!(list["plugins"][0], own);
        assert_eq!(list["plugins"][1]["mtu"], 1400);
        let settings = config(&Config {
            chained_plugins: vec![foreign.as_object().unwrap().clone()],
            etcd_endpoints: vec!["https://root:hunter2@192.0.2.1:2379".into()],
            ..Config::default()
        });
        let text = format!("{list}{}", toml::to_string(&settings).unwrap());
        assert!(text.contains("mesh") && !text.contains("hunter2"), "{text}");
    }
}
