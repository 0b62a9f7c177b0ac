//! Entries that other programs append to the conflist, such as the plugins of Istio and Linkerd.

use node_api::config::MANAGED_PLUGINS;
use node_host::conflists::plugin_type;
use serde_json::Value;

/// A key of the conflist that repeats the entries from `chained_plugins`, so that a later daemon
/// can tell them from foreign ones.
pub(super) const CONFIGURED: &str = "heddle.dev/chainedPlugins";

/// The entries of a conflist that the daemon has not written, and would not write with
/// `configured`.
pub(super) fn of(conflist: &Value, configured: &[Value]) -> Vec<Value> {
    let formerly_configured = conflist[CONFIGURED]
        .as_array()
        .map_or(&[][..], Vec::as_slice);
    let is_foreign = |plugin: &&Value| {
        plugin_type(plugin).is_some_and(|name| !MANAGED_PLUGINS.contains(&name))
            && !formerly_configured.contains(plugin)
            && !configured.contains(plugin)
    };
    conflist["plugins"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(is_foreign)
        .cloned()
        .collect()
}

/// The versions that the conflist offers. A runtime calls all plugins with the highest one, and
/// many reject 1.1.0.
pub(super) fn cni_versions(plugins: &[Value]) -> &'static [&'static str] {
    if plugins.iter().all(is_ours) {
        &["0.3.1", "0.4.0", "1.0.0", "1.1.0"]
    } else {
        &["0.3.1", "0.4.0", "1.0.0"]
    }
}

pub(super) fn is_ours(plugin: &Value) -> bool {
    plugin_type(plugin).is_some_and(|name| name.starts_with("heddle-"))
}
