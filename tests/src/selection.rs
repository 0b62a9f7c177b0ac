//! Which cases are slow, and which the variables of the make targets select.
use std::{env, fs};

use anyhow::{Context, ensure};

use crate::{Case, Result, find};

/// The patterns of the slow cases, in parts.
const SLOW: &str = "tests/slow.txt";
/// The part of [`SLOW`] with the exceptions, which are not slow.
const QUICK: &str = "quick";
/// Selects the cases of one part of [`SLOW`].
const PART: &str = "HEDDLE_PART";
/// Selects the cases that match one of these patterns, which are separated by spaces.
const SUITES: &str = "HEDDLE_SUITES";
/// Selects the cases for which the running kernel lacks a feature.
const LACKING: &str = "HEDDLE_LACKING";
/// Selects the cases that need a kernel feature.
const FEATURES: &str = "HEDDLE_FEATURES";

/// The content of [`SLOW`].
#[derive(Debug, Default)]
pub(crate) struct SlowList(Vec<Entry>);

#[derive(Debug)]
struct Entry {
    part: String,
    pattern: String,
    line: usize,
}

impl SlowList {
    pub(crate) fn read() -> Result<Self> {
        let text = fs::read_to_string(find::workspace().join(SLOW)).context(SLOW)?;
        Self::parse(&text).context(SLOW)
    }

    fn parse(text: &str) -> Result<Self> {
        let mut part = None;
        let mut entries = Vec::new();
        for (line, text) in text.lines().map(str::trim).enumerate() {
            if let Some(header) = text.strip_prefix('[') {
                part = header.strip_suffix(']');
            } else if !text.is_empty() && !text.starts_with('#') {
                let part = part.with_context(|| format!("`{text}` follows no line [PART]"))?;
                entries.push(Entry {
                    part: part.to_owned(),
                    pattern: text.to_owned(),
                    line,
                });
            }
        }
        Ok(Self(entries))
    }

    /// `None` for a quick case.
    pub(crate) fn part_of(&self, case: &str) -> Option<&str> {
        let part = self.entry_of(case)?.part.as_str();
        (part != QUICK).then_some(part)
    }

    /// The longest pattern that matches decides, so each case is in one part at most.
    fn entry_of(&self, case: &str) -> Option<&Entry> {
        let matching = self.0.iter().filter(|entry| matches(&entry.pattern, case));
        matching.max_by_key(|entry| entry.pattern.len())
    }

    /// Fails if a pattern is outdated, or if [`PART`] names no part.
    pub(crate) fn check(&self, cases: &[Case]) -> Result {
        for Entry { pattern, .. } in &self.0 {
            let is_used = cases.iter().any(|case| matches(pattern, &case.name));
            ensure!(is_used, "{SLOW}: no case matches `{pattern}`");
        }
        if let Ok(part) = env::var(PART) {
            let exists = self.0.iter().any(|entry| entry.part == part);
            ensure!(exists, "{SLOW} has no part [{part}]");
        }
        Ok(())
    }
}

/// Keeps the cases that the variables select. Long ones come first, so that none runs alone at the
/// end.
pub(crate) fn select(mut cases: Vec<Case>, slow: &SlowList) -> Vec<Case> {
    let patterns = patterns(&cases);
    if !patterns.is_empty() {
        cases.retain(|case| patterns.iter().any(|pattern| matches(pattern, &case.name)));
    }
    if let Ok(part) = env::var(PART) {
        cases.retain(|case| slow.part_of(&case.name) == Some(&part));
    }
    if env::var_os(LACKING).is_some() {
        cases.retain(Case::lacks_kernel_feature);
    }
    if env::var_os(FEATURES).is_some() {
        cases.retain(Case::depends_on_kernel);
    }
    cases.sort_by_cached_key(|case| {
        slow.entry_of(&case.name)
            .map_or(usize::MAX, |entry| entry.line)
    });
    cases
}

/// Fails if a pattern in [`SUITES`] has selected nothing: a mistyped step must not pass.
pub(crate) fn check_patterns(selected: &[Case]) -> Result {
    for pattern in patterns(selected) {
        ensure!(
            selected.iter().any(|case| matches(&pattern, &case.name)),
            "no case matches `{pattern}`: name a suite, or use suite::text"
        );
    }
    Ok(())
}

/// A word that names no suite is searched in the names of the cases.
fn patterns(cases: &[Case]) -> Vec<String> {
    let pattern = |word: &str| {
        if word.contains("::") || cases.iter().any(|case| matches(word, &case.name)) {
            word.to_owned()
        } else {
            format!("::{word}")
        }
    };
    let text = env::var(SUITES).unwrap_or_default();
    text.split_whitespace().map(pattern).collect()
}

/// `suite` matches all cases of a suite, `suite::text` those whose name contains the text, and
/// `::text` such cases of any suite.
fn matches(pattern: &str, name: &str) -> bool {
    let (wanted, text) = pattern.split_once("::").unwrap_or((pattern, ""));
    let (suite, rest) = name.split_once("::").unwrap_or_default();
    (wanted.is_empty() || wanted == suite) && rest.contains(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_names_a_whole_suite_and_a_part_of_a_case() {
        let name = "faults::chain::add_is_undone";
        assert!(matches("faults", name) && matches("faults::undone", name));
        assert!(!matches("fault", name) && !matches("chain", name));
        assert!(matches("::chain", name));
        assert!(!matches("faults::del", name));
    }

    #[test]
    fn the_longest_pattern_selects_the_part() -> Result {
        let slow =
            SlowList::parse("# Text.\n[lab]\nchaos::security\netcd\n\n[long]\nchaos\netcd::scale")?;
        assert_eq!(slow.part_of("chaos::security::socket"), Some("lab"));
        assert_eq!(slow.part_of("chaos::clock::jumps"), Some("long"));
        assert_eq!(slow.part_of("etcd::scale::nodes"), Some("long"));
        assert_eq!(slow.part_of("bridge::scale"), None);
        Ok(())
    }

    #[test]
    fn a_case_of_a_slow_suite_can_be_quick() -> Result {
        let slow = SlowList::parse("[quick]\ntrace::hops\n[lab]\ntrace")?;
        assert_eq!(slow.part_of("trace::hops"), None);
        assert_eq!(slow.part_of("trace::scale"), Some("lab"));
        Ok(())
    }

    #[test]
    fn a_pattern_needs_a_part() {
        let error = SlowList::parse("etcd\n[lab]").unwrap_err();
        assert_eq!(error.to_string(), "`etcd` follows no line [PART]");
    }
}
