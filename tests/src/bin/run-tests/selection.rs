//! Which cases run, and in which order.
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use lab::{Result, find, matches};

use crate::executable::Case;

/// The patterns of the cases that `make test` leaves out, in parts.
const SLOW: &str = "tests/slow.txt";
/// The parts of [`SLOW`] whose cases are short, and need only the programs of `make deps`.
const PARTS_OF_FEATURES: [&str; 2] = ["lab", "variants"];

/// The arguments of the program.
#[derive(Debug)]
pub enum Selection {
    /// `--quick`: the cases that are not in [`SLOW`].
    Quick,
    /// `--slow`: the others.
    Slow,
    /// `--part NAME`: the cases of one part of [`SLOW`].
    Part(String),
    /// `--affected FOLDER... -- PATTERN...`: the suite `structure`, the tests of these crates, and the cases of the lab that match a pattern;
    /// of [`SLOW`], only the [`PARTS_OF_FEATURES`].
    Affected {
        crates: Vec<PathBuf>,
        patterns: Vec<String>,
    },
    /// The cases that match one of these patterns.
    Patterns(Vec<String>),
}

/// A pattern in [`SLOW`].
#[derive(Debug)]
struct Entry<'a> {
    part: &'a str,
    pattern: &'a str,
    line: usize,
}

impl Selection {
    pub fn from_arguments(arguments: Vec<String>) -> Selection {
        match &arguments[..] {
            [option] if option == "--quick" => Selection::Quick,
            [option] if option == "--slow" => Selection::Slow,
            [option, name] if option == "--part" => Selection::Part(name.clone()),
            [option, rest @ ..] if option == "--affected" => {
                let mut lists = rest.splitn(2, |word| word == "--");
                let folders = lists.next().unwrap_or_default();
                Selection::Affected {
                    crates: folders.iter().map(PathBuf::from).collect(),
                    patterns: lists.next().unwrap_or_default().to_vec(),
                }
            }
            _ => Selection::Patterns(arguments),
        }
    }

    /// The selected cases. Long ones come first, so that none runs alone at the end.
    pub fn apply(&self, cases: Vec<Case>) -> Result<Vec<Case>> {
        let list = fs::read_to_string(find::workspace().join(SLOW)).context(SLOW)?;
        self.apply_with(&list, cases)
    }

    /// `list` is the content of [`SLOW`].
    fn apply_with(&self, list: &str, mut cases: Vec<Case>) -> Result<Vec<Case>> {
        let entries = parse(list).context(SLOW)?;
        let entry = |case: &Case| entry_of(&entries, &case.name);
        if let Selection::Slow | Selection::Part(_) = self {
            require_cases(entries.iter().map(|entry| entry.pattern), &cases).context(SLOW)?;
        }
        match self {
            Selection::Quick => cases.retain(|case| entry(case).is_none()),
            Selection::Slow => cases.retain(|case| entry(case).is_some()),
            Selection::Part(name) => {
                cases.retain(|case| entry(case).is_some_and(|entry| entry.part == name));
                ensure!(!cases.is_empty(), "{SLOW} has no cases in a part [{name}]");
            }
            Selection::Affected { crates, patterns } => {
                require_cases(patterns.iter().map(String::as_str), &cases)?;
                cases.retain(|case| is_affected(case, crates, patterns));
                cases.retain(|case| entry(case).is_none_or(Entry::is_of_a_feature));
            }
            Selection::Patterns(patterns) => {
                require_cases(patterns.iter().map(String::as_str), &cases)?;
                cases.retain(|case| patterns.iter().any(|text| matches(text, &case.name)));
            }
        }
        cases.sort_by_key(|case| {
            let line = entry(case).map_or(usize::MAX, |entry| entry.line);
            (line, !case.is_in_lab())
        });
        Ok(cases)
    }
}

impl Entry<'_> {
    fn is_of_a_feature(&self) -> bool {
        PARTS_OF_FEATURES.contains(&self.part)
    }
}

/// Some suites have the name of a crate, so the patterns apply only to the lab.
fn is_affected(case: &Case, crates: &[PathBuf], patterns: &[String]) -> bool {
    if case.is_in_lab() {
        return patterns.iter().any(|text| matches(text, &case.name));
    }
    case.is_in_structure() || crates.iter().any(|folder| case.is_in_crate(folder))
}

fn parse(list: &str) -> Result<Vec<Entry<'_>>> {
    let (mut part, mut entries) = (None, Vec::new());
    for (line, text) in list.lines().map(str::trim).enumerate() {
        if let Some(header) = text.strip_prefix('[') {
            part = header.strip_suffix(']');
        } else if !text.is_empty() && !text.starts_with('#') {
            entries.push(Entry {
                part: part.with_context(|| format!("`{text}` follows no line [PART]"))?,
                pattern: text,
                line,
            });
        }
    }
    Ok(entries)
}

/// The longest pattern that matches decides, so each case is in one part at most.
fn entry_of<'a>(entries: &'a [Entry<'a>], case: &str) -> Option<&'a Entry<'a>> {
    entries
        .iter()
        .filter(|entry| matches(entry.pattern, case))
        .max_by_key(|entry| entry.pattern.len())
}

fn require_cases<'a>(patterns: impl Iterator<Item = &'a str>, cases: &[Case]) -> Result {
    for pattern in patterns {
        if !cases.iter().any(|case| matches(pattern, &case.name)) {
            bail!("no case matches `{pattern}`: name a suite, or use suite::text");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_pattern_selects_the_part() -> Result {
        let entries = parse("# Text.\n[lab]\nchaos::security\netcd\n\n[long]\nchaos\netcd::scale")?;
        let part = |case| entry_of(&entries, case).map(|entry| entry.part);
        assert_eq!(part("chaos::security::socket"), Some("lab"));
        assert_eq!(part("chaos::clock::jumps"), Some("long"));
        assert_eq!(part("etcd::scale::nodes"), Some("long"));
        assert_eq!(part("bridge::scale"), None);
        Ok(())
    }

    #[test]
    fn changes_select_their_crates_and_the_short_cases_of_their_suites() -> Result {
        let cases = [
            ("tests", "suites", "etcd::claims::short"),
            ("tests", "suites", "etcd::guide::variant"),
            ("tests", "suites", "etcd::scale::long"),
            ("tests", "suites", "names::of_the_lab"),
            ("tests", "suites", "services::of_the_lab"),
            ("tests", "structure", "structure::rule"),
            ("logic/names", "names", "names::unit"),
            ("logic/services", "services", "services::unit"),
        ]
        .map(|(folder, target, name)| Case::example(folder, target, name));
        let words = "--affected logic/names -- etcd services".split(' ');
        let selection = Selection::from_arguments(words.map(str::to_owned).collect());
        let list = "[lab]\netcd\n[variants]\netcd::guide\n[long]\netcd::scale";
        let selected = selection.apply_with(list, cases.into())?;
        assert_eq!(
            Vec::from_iter(selected.iter().map(|case| &case.name)),
            [
                "etcd::claims::short",
                "etcd::guide::variant",
                "services::of_the_lab",
                "structure::rule",
                "names::unit"
            ]
        );
        Ok(())
    }

    #[test]
    fn a_pattern_needs_a_part() {
        let error = parse("etcd\n[lab]").err().map(|error| error.to_string());
        assert_eq!(error.as_deref(), Some("`etcd` follows no line [PART]"));
    }
}
