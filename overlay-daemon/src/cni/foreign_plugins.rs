//! Entries that other programs append to the conflist, such as the plugins of Istio and Linkerd.

use node_api::config::MANAGED_PLUGINS;
use node_host::conflists::plugin_type;
use serde_json::Value;

/// A conflist key that holds a copy of the `chained_plugins` entries, so that a later daemon can
/// distinguish them from foreign ones.
pub(super) const CONFIGURED: &str = "heddle.dev/chainedPlugins";

/// Returns the conflist's foreign entries: those that the daemon didn't write and that aren't in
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

/// The CNI versions that the conflist offers. A runtime calls every plugin with the highest
/// version, and many third-party plugins reject 1.1.0.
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
