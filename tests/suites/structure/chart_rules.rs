//! Generates the Helm chart's `daemon-rules.yaml` from `node_api::config::EXCLUSIONS`.
use std::fmt::Write;

use lab::Result;
use node_api::config::{Condition, Config, EXCLUSIONS, RENAMED_KEYS, RENAMED_ROUTINGS, ValueTest};
use serde_json::{Value, json};

/// The keys whose default values the chart needs in order to check ports and ranges.
const WITH_DEFAULT: [&str; 6] = [
    "node_prefix_v4",
    "node_prefix_v6",
    "vxlan_port",
    "gossip_port",
    "probe_port",
    "wireguard_port",
];

/// Pairs of a configuration key and a test on its value. All the tests must hold.
type Tests = Vec<(&'static str, ValueTest)>;

pub fn yaml() -> Result<String> {
    let defaults = serde_json::to_value(Config::default())?;
    let mut yaml = String::from("defaults:\n");
    for key in WITH_DEFAULT {
        writeln!(yaml, "  {key}: {}", defaults[key])?;
    }
    writeln!(yaml, "renamedKeys: {}", Value::from_iter(RENAMED_KEYS))?;
    writeln!(
        yaml,
        "renamedRoutings: {}",
        Value::from_iter(RENAMED_ROUTINGS)
    )?;
    writeln!(yaml, "exclusions:")?;
    for exclusion in EXCLUSIONS {
        let remedy = with_helm_names(exclusion.remedy, &defaults);
        for tests in combinations(&[exclusion.setting.condition, exclusion.excludes.condition]) {
            writeln!(yaml, "  - when:")?;
            for (key, test) in tests {
                let mut condition = serde_json::to_value(test)?;
                condition["key"] = key.into();
                writeln!(yaml, "      - {condition}")?;
            }
            writeln!(yaml, "    remedy: {}", json!(remedy))?;
        }
    }
    Ok(yaml)
}

/// Lists every way in which all of `conditions` can hold on Kubernetes, each as a list of tests.
fn combinations(conditions: &[Condition]) -> Vec<Tests> {
    let Some((first, rest)) = conditions.split_first() else {
        return vec![Tests::new()];
    };
    let mut all = Vec::new();
    for head in alternatives(first) {
        for tail in combinations(rest) {
            all.push([head.clone(), tail].concat());
        }
    }
    all
}

fn alternatives(condition: &Condition) -> Vec<Tests> {
    match *condition {
        Condition::Key("membership", test) if test.holds(&json!("kubernetes")) => {
            vec![Tests::new()]
        }
        Condition::Key("membership", _) => Vec::new(),
        Condition::Key(key, test) => vec![vec![(key, test)]],
        Condition::Any(conditions) => conditions.iter().flat_map(alternatives).collect(),
        Condition::All(conditions) => combinations(conditions),
    }
}

/// Replaces each quoted key in `remedy` with `config.KEY`. If a key has a dedicated Helm value, the
/// chart's template later substitutes that value's name.
fn with_helm_names(remedy: &str, config: &Value) -> String {
    let quoted = remedy.split('"').skip(1).step_by(2);
    let is_key = |word: &&str| {
        word.split('.')
            .next()
            .is_some_and(|key| config.get(key).is_some())
    };
    quoted.filter(is_key).fold(remedy.to_owned(), |text, key| {
        text.replace(&format!("\"{key}\""), &format!("config.{key}"))
    })
}
