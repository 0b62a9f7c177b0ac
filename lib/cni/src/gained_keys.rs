//! Finds the keys and plugins that were added to a network's configuration after an attachment's
//! ADD.
//!
//! The specification requires CHECK to use the same configuration as ADD (section 3, "Checking an
//! attachment"). Runtimes pass the current one instead, and an upgrade may have added keys to it.
//! CHECK ignores those keys, because ADD never created what they describe. The kernel can't tell us
//! whether an object never existed or was removed, so we read ADD's configuration from the
//! runtime's cache. Without a cache entry, all keys apply.

use std::path::Path;

use serde_json::{Map, Value};

use crate::conf::RUNTIME_KEYS;
use crate::runtime::{CACHE_DIR, cache};
use crate::{Attachment, Call, go_json};

/// Returns the keys in the plugin configuration `plugin` that weren't there when the attachment was
/// added to `network`.
pub fn gained_keys(
    cache_dir: &Path,
    network: &str,
    attachment: &Attachment,
    plugin: &Value,
) -> Vec<String> {
    match cache::configuration(cache_dir, network, attachment) {
        Some(list) => keys_missing_in(&list, plugin),
        None => Vec::new(),
    }
}

/// Whether the plugin `name` was missing from the conflist when the call's attachment was added.
/// `name` is the standard name, and matches with or without the `heddle-` prefix.
pub fn is_gained_plugin(call: &Call, name: &str) -> bool {
    let Some(list) = cache::configuration(CACHE_DIR.as_ref(), &call.conf.name, &call.attachment)
    else {
        return false;
    };
    list["plugins"].as_array().is_some_and(|plugins| {
        plugins
            .iter()
            .filter_map(|plugin| plugin["type"].as_str())
            .all(|listed| listed.trim_start_matches("heddle-") != name)
    })
}

/// Returns the keys of `plugin` that no plugin of the same type has in `list`, the configuration
/// used for ADD. Returns nothing if `list` has no plugin of this type, which means that another
/// plugin delegated the call or that the plugin itself is new.
pub fn keys_missing_in(list: &Value, plugin: &Value) -> Vec<String> {
    let listed_plugins = match list["plugins"].as_array() {
        Some(plugins) => plugins.as_slice(),
        // Not a conflist, but a single plugin's configuration.
        None => std::slice::from_ref(list),
    };
    let of_same_type: Vec<&Map<String, Value>> = listed_plugins
        .iter()
        .filter(|listed| listed["type"] == plugin["type"])
        .filter_map(Value::as_object)
        .collect();
    if of_same_type.is_empty() {
        return Vec::new();
    }
    let is_known = |key: &str| {
        RUNTIME_KEYS.contains(&key)
            || of_same_type
                .iter()
                .any(|listed| go_json::find_key(listed, key).is_some())
    };
    let keys = plugin.as_object().into_iter().flat_map(Map::keys);
    keys.filter(|key| !is_known(key)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_keys_that_the_same_plugin_lacked_are_gained() {
        let bridge = json!({"type": "bridge", "IPMASQ": false});
        let list = json!({"name": "n", "plugins": [bridge, {"type": "tuning", "mtu": 1400}]});
        let now =
            json!({"type": "bridge", "name": "n", "prevResult": {}, "ipMasq": true, "mtu": 1400});
        assert_eq!(keys_missing_in(&list, &now), ["mtu"]);
        assert_eq!(keys_missing_in(&bridge, &now), ["mtu"]);
        let delegating = json!({"plugins": [{"type": "flannel"}]});
        assert!(keys_missing_in(&delegating, &now).is_empty());
    }
}
