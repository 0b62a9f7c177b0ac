//! The section of the exclusions, from `node_api::config::EXCLUSIONS`. The test keeps an exclusion
//! from bypassing that table.
use std::fmt::Write;
use std::path::Path;

use lab::Result;
use node_api::config::{Config, EXCLUSIONS};
use serde_json::json;

use crate::{expect_none, keys};

/// It is valid with each membership source.
const BASE: &str = r#"
node_name = "n1"
cluster_cidrs = ["10.32.0.0/12"]
electors = ["192.0.2.1"]
keys = ["the secret of this laboratory"]
etcd_endpoints = ["http://192.0.2.1:2379"]
"#;
/// Values of the keys that have no fixed set of them.
const OTHER_SETTINGS: [(&str, &str); 9] = [
    ("fast_path", "true"),
    ("underlay", r#""eth0""#),
    ("metrics_port", "7949"),
    ("previous_devices", r#"["flannel.1"]"#),
    ("api_servers", r#"["https://192.0.2.1:6443"]"#),
    ("source_exemptions", "[{macs = true}]"),
    ("chained_plugins", r#"[{type = "tuning"}]"#),
    (
        "bgp",
        r#"{asn = 1, peers = [{asn = 2, address = "192.0.2.2"}]}"#,
    ),
    (
        "load_balancer",
        r#"{pools = [{name = "a", addresses = ["192.0.2.16/28"], announce = "layer2"}]}"#,
    ),
];

pub fn section() -> Result<String> {
    let mut section = String::from(
        "The daemon and `heddle config check` reject these combinations, and suggest a fix.\n\n| setting | cannot be combined with |\n|---|---|\n",
    );
    for exclusion in EXCLUSIONS {
        let (setting, excluded) = (exclusion.setting.text, exclusion.excludes.text);
        writeln!(section, "| {setting} | {excluded} |")?;
    }
    Ok(section)
}

/// Tries each pair of settings with each membership source.
#[test]
fn each_rejected_combination_is_in_the_table() -> Result {
    let mut settings = keys::choices()?;
    settings.extend(OTHER_SETTINGS.map(|(key, value)| (key.to_owned(), value.to_owned())));
    let (sources, settings): (Vec<_>, Vec<_>) = settings
        .into_iter()
        .partition(|(key, _)| key == "membership");
    let line = |(key, value): &(String, String)| format!("{key} = {value}\n");
    let mut unlisted = Vec::new();
    for (index, first) in settings.iter().enumerate() {
        for second in settings[..index].iter().filter(|(key, _)| *key != first.0) {
            for source in &sources {
                let lines: String = [source, first, second].map(line).concat();
                let text = format!("{BASE}{lines}");
                let mut unchecked: Config = toml::from_str(&text)?;
                // The default of `network_policy` depends on the membership, so plain
                // deserialization doesn't apply it.
                if !lines.contains("network_policy") {
                    unchecked.network_policy = lines.contains("\"kubernetes\"");
                }
                if unchecked.violated_exclusions().next().is_none()
                    && let Err(problem) =
                        Config::parse(&text, Path::new("heddle.toml"), json!({}), Vec::new)
                {
                    unlisted.push(format!(
                        "{lines}add this to lib/node-api/src/config/exclusions.rs: {problem}"
                    ));
                }
            }
        }
    }
    expect_none(unlisted);
    Ok(())
}
