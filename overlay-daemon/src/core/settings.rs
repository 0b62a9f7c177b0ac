//! The configuration as a table, for looking up settings by name.

use node_api::config::Config;
use tracing::warn;

/// Serializes `config`. The table is empty if a value from the environment or the command line has
/// no TOML form, such as a path that is not UTF-8.
pub fn settings_table(config: &Config) -> toml::Table {
    toml::Table::try_from(config)
        .inspect_err(|error| warn!(%error, "cannot list the settings"))
        .unwrap_or_default()
}
