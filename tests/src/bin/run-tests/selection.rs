//! Which cases run, and in which order.
use std::fs;

use anyhow::{Context, bail};
use lab::{Result, find, matches};

use crate::executable::Case;

/// The patterns of the cases that `make test` leaves out.
const SLOW: &str = "tests/slow.txt";

/// The arguments of the program.
#[derive(Debug)]
pub enum Selection {
    /// `--quick`: the cases that are not in [`SLOW`].
    Quick,
    /// `--slow`: the others.
    Slow,
    /// The cases that match one of these patterns.
    Patterns(Vec<String>),
}

impl Selection {
    pub fn from_arguments(arguments: Vec<String>) -> Selection {
        match &*arguments.join(" ") {
            "--quick" => Selection::Quick,
            "--slow" => Selection::Slow,
            _ => Selection::Patterns(arguments),
        }
    }

    /// The selected cases. Long ones come first, so that none runs alone at the end.
    pub fn apply(&self, mut cases: Vec<Case>) -> Result<Vec<Case>> {
        let list = fs::read_to_string(find::workspace().join(SLOW)).context(SLOW)?;
        let lines = list.lines().map(str::trim);
        let slow: Vec<&str> = lines
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
            .collect();
        let rank = |case: &Case| slow.iter().position(|line| matches(line, &case.name));
        match self {
            Selection::Quick => cases.retain(|case| rank(case).is_none()),
            Selection::Slow => {
                require_cases(&slow, &cases).context(SLOW)?;
                cases.retain(|case| rank(case).is_some());
            }
            Selection::Patterns(patterns) => {
                require_cases(patterns, &cases)?;
                cases.retain(|case| patterns.iter().any(|text| matches(text, &case.name)));
            }
        }
        cases.sort_by_key(|case| (rank(case).unwrap_or(usize::MAX), !case.is_in_lab()));
        Ok(cases)
    }
}

fn require_cases(patterns: &[impl AsRef<str>], cases: &[Case]) -> Result {
    for pattern in patterns.iter().map(AsRef::as_ref) {
        if !cases.iter().any(|case| matches(pattern, &case.name)) {
            bail!("no case matches `{pattern}`: name a suite, or use suite::text");
        }
    }
    Ok(())
}
