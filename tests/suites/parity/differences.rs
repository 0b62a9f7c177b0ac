//! The table of declared differences.
use lab::Result;
use regex_lite::Regex;
use serde::{Deserialize, Deserializer, de};

use crate::parity::scenario;

/// A regular expression in a data file. It matches anywhere in a text.
pub struct Pattern(Regex);

impl Pattern {
    pub fn matches(&self, text: &str) -> bool {
        self.0.is_match(text)
    }
}

impl<'de> Deserialize<'de> for Pattern {
    fn deserialize<D: Deserializer<'de>>(input: D) -> std::result::Result<Self, D::Error> {
        let text = String::deserialize(input)?;
        let regex =
            Regex::new(&text).map_err(|error| de::Error::custom(format!("{text}: {error}")));
        regex.map(Pattern)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Declared {
    #[allow(dead_code, reason = "every entry must give one to its reader")]
    reason: String,
    /// For the scenario's text.
    when: Option<Pattern>,
    /// For the lines that describe the difference.
    lines: Vec<Pattern>,
}

#[derive(Deserialize)]
pub struct Differences(Vec<Declared>);

impl Differences {
    pub fn load() -> Result<Self> {
        scenario::read("differences.yaml")
    }

    pub fn declares(&self, scenario: &str, line: &str) -> bool {
        self.0.iter().any(|entry| {
            entry.lines.iter().any(|pattern| pattern.matches(line))
                && entry
                    .when
                    .as_ref()
                    .is_none_or(|when| when.matches(scenario))
        })
    }
}
