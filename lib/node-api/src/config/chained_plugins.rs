//! Validates `chained_plugins`, the additional plugins that the daemon appends to its conflist.

use serde_json::{Map, Value};

use super::Config;
use super::validate::invalid;
use crate::Problem;

/// The plugins whose conflist entries the daemon generates from other settings.
pub const MANAGED_PLUGINS: [&str; 4] = [
    "heddle-bridge",
    "heddle-portmap",
    "heddle-bandwidth",
    "heddle-firewall",
];

/// The configuration of a plugin, as in a conflist.
pub type ChainedPlugin = Map<String, Value>;

impl Config {
    pub(super) fn validate_chained_plugins(&self) -> Result<(), Problem> {
        const KEY: &str = "chained_plugins";
        const EXAMPLE: &str =
            "name a program in the plugin directory, as in {type = \"heddle-tuning\"}";
        for (number, plugin) in (1..).zip(&self.chained_plugins) {
            let Some(name) = plugin.get("type").and_then(Value::as_str) else {
                return Err(invalid(
                    KEY,
                    format!("entry {number} has no string \"type\""),
                    EXAMPLE,
                ));
            };
            if name.is_empty() || name.contains(|c: char| c == '/' || c.is_whitespace()) {
                return Err(invalid(
                    KEY,
                    format!("{name:?} is not the name of a plugin"),
                    EXAMPLE,
                ));
            }
            if MANAGED_PLUGINS.contains(&name) {
                let cause = format!("the daemon configures {name} itself");
                return Err(invalid(KEY, cause, "remove this entry"));
            }
        }
        Ok(())
    }
}
