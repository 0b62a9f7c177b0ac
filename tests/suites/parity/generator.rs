//! Draws a scenario from a seed, by the decisions in `generator.yaml`.
use lab::{Random, Result};
use serde::Deserialize;
use serde_json::Value;

use crate::parity::connections::Connection;
use crate::parity::differences::Pattern;
use crate::parity::scenario::{self, Expectation, Scenario, merge};

#[derive(Deserialize)]
pub struct Generator(Vec<Decision>);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Decision {
    /// Patterns for the scenario drawn so far: all of `when` must match, and `unless` must not.
    #[serde(default)]
    when: Vec<Pattern>,
    unless: Option<Pattern>,
    /// Default: always.
    one_in: Option<usize>,
    /// How many different choices are applied at most. Default: one.
    up_to: Option<usize>,
    choices: Vec<Choice>,
}

/// An addition to a [`Scenario`], with the same fields.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Choice {
    plugin: Option<Value>,
    /// Merged into the last plugin.
    options: Option<Value>,
    version: Option<String>,
    ifname: Option<String>,
    args: String,
    before: String,
    running: String,
    earlier_pod: Option<Vec<Value>>,
    connections: Vec<Connection>,
}

impl Generator {
    pub fn load() -> Result<Self> {
        scenario::read("generator.yaml")
    }

    pub fn draw(&self, seed: u64) -> Scenario {
        let mut random = Random::new(seed);
        let mut scenario = Scenario {
            name: format!("HEDDLE_SEED={seed}"),
            expect: Expectation::Anything,
            ..Scenario::default()
        };
        for decision in &self.0 {
            if !decision.applies_to(&scenario) || !random.one_in(decision.one_in.unwrap_or(1)) {
                continue;
            }
            let count = 1 + random.below(decision.up_to.unwrap_or(1));
            for choice in random.shuffled(&decision.choices).into_iter().take(count) {
                choice.apply(&mut scenario);
            }
        }
        scenario
    }
}

impl Decision {
    fn applies_to(&self, scenario: &Scenario) -> bool {
        let text = scenario.to_string();
        let matches = |pattern: &Pattern| pattern.matches(&text);
        self.when.iter().all(matches) && !self.unless.iter().any(matches)
    }
}

impl Choice {
    fn apply(&self, scenario: &mut Scenario) {
        scenario.plugins.extend(self.plugin.clone());
        if let (Some(plugin), Some(options)) = (scenario.plugins.last_mut(), &self.options) {
            merge(plugin, options);
        }
        replace(&mut scenario.version, &self.version);
        replace(&mut scenario.ifname, &self.ifname);
        replace(&mut scenario.earlier_pod, &self.earlier_pod);
        append(&mut scenario.args, ";", &self.args);
        append(&mut scenario.before, "; ", &self.before);
        append(&mut scenario.running, "; ", &self.running);
        scenario.connections.extend_from_slice(&self.connections);
    }
}

fn replace<T: Clone>(target: &mut Option<T>, value: &Option<T>) {
    if value.is_some() {
        target.clone_from(value);
    }
}

fn append(target: &mut String, separator: &str, text: &str) {
    if !target.is_empty() && !text.is_empty() {
        target.push_str(separator);
    }
    target.push_str(text);
}
