//! Keeps secrets out of a report.

use node_api::config::{ChainedPlugin, Config, REDACTED};
use serde_json::Value;

/// Returns a copy of the configuration in which third-party plugins' options and credentials in
/// URLs are redacted. Heddle's own secrets need no redaction, because they are never serialized.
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

/// Redacts the options of third-party plugins in every array of a conflist.
pub fn conflist(mut conflist: Value) -> Value {
    let values = conflist.as_object_mut().into_iter().flatten();
    let lists = values.filter_map(|(_, value)| value.as_array_mut());
    let entries = lists.flatten().filter_map(Value::as_object_mut);
    entries.for_each(plugin);
    conflist
}

/// Redacts the options of a third-party plugin, since any of them could be a credential. Keeps
/// `type`, booleans and numbers.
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
