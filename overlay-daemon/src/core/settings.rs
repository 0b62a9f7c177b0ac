//! The configuration as a table, for looking up settings by name.

use node_api::config::Config;

/// Serializes `config`. A configuration that was parsed from TOML always serializes back to TOML.
pub fn settings_table(config: &Config) -> toml::Table {
    let table = toml::Table::try_from(config);
    debug_assert!(table.is_ok(), "the configuration must serialize to TOML");
    table.unwrap_or_default()
}
