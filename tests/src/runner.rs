//! The test runner: a case with a missing requirement is skipped with the reason.
use std::env;
use std::fs::OpenOptions;
use std::io::Write;
use std::panic::{catch_unwind, resume_unwind};
use std::process::ExitCode;
use std::thread::available_parallelism;

use libtest_mimic::{Arguments, Completion, Failed, Trial, run};

use crate::space::keep;
use crate::time_limit::{Times, Watchdog};
use crate::{Need, Result, launch_if_requested};

/// Only the cases that need a kernel feature run if this variable is set, and the features of those that pass are appended to this
/// file: `make test-kernels` creates the table in `docs/reference/kernels.md` from it.
const FEATURES: &str = "HEDDLE_FEATURES";
/// If this variable is set, only the cases are selected for which the running kernel lacks a feature.
const LACKING: &str = "HEDDLE_LACKING";

/// A test case: a name, its requirements and a function, which fails by an error or a panic. [`crate::cases!`] makes them.
#[derive(Clone, Debug)]
pub struct Case {
    name: String,
    needs: Vec<Need>,
    body: fn() -> Result,
}

impl Case {
    /// A case that requires root and nothing else.
    pub fn new(name: &'static str, body: fn() -> Result) -> Case {
        Case {
            name: name.to_owned(),
            needs: vec![Need::Root],
            body,
        }
    }

    /// Adds requirements.
    pub fn needs(mut self, needs: impl IntoIterator<Item = Need>) -> Case {
        self.needs.extend(needs);
        self
    }

    /// Puts the name of a module or suite before the names of its cases.
    pub fn group(name: &str, cases: Vec<Case>) -> Vec<Case> {
        let rename = |case: Case| Case {
            name: format!("{name}::{}", case.name),
            ..case
        };
        cases.into_iter().map(rename).collect()
    }

    /// VXLAN does not count, because every case with a daemon needs it.
    fn depends_on_kernel(&self) -> bool {
        let mut needs = self.needs.iter();
        needs.any(|need| *need != Need::Link("vxlan") && need.kernel_feature().is_some())
    }

    fn lacks_kernel_feature(&self) -> bool {
        let mut needs = self.needs.iter();
        needs.any(|need| need.kernel_feature().is_some() && need.missing().is_some())
    }

    fn kernel_features(&self) -> impl Iterator<Item = String> {
        self.needs.iter().filter_map(|need| need.kernel_feature())
    }
}

/// Registers functions `fn() -> lab::Result` as cases. The path of a function is the name of its case. Requirements of all
/// cases come first, those of one case behind its name:
///
/// ```
/// use lab::{Need, cases};
///
/// mod traffic {
///     pub fn pods_reach_each_other() -> lab::Result { Ok(()) }
///     pub fn mtu_follows_the_path() -> lab::Result { Ok(()) }
/// }
///
/// # let cases =
/// cases![
///     [Need::HeddleCni, Need::Program("nft")];
///     traffic::pods_reach_each_other,
///     traffic::mtu_follows_the_path: [Need::Program("strace")],
/// ]
/// # ; assert_eq!(cases.len(), 2);
/// ```
#[macro_export]
macro_rules! cases {
    ($common:expr; $($body:path $(: $needs:expr)?),* $(,)?) => {
        ::std::vec![$(
            $crate::Case::new(::std::stringify!($body), $body).needs($common)$(.needs($needs))?
        ),*]
    };
    ($($body:path $(: $needs:expr)?),* $(,)?) => {
        $crate::cases![[]; $($body $(: $needs)?),*]
    };
}

/// Runs the cases of the named suites with the arguments of `cargo test`; the filter is a pattern of [`matches()`]. A case with a missing
/// requirement is reported as `ignored`, after a line with the reason: `skipped: <name>: <reason>`.
pub fn main(suites: impl IntoIterator<Item = (&'static str, Vec<Case>)>) -> ExitCode {
    launch_if_requested();
    let mut arguments = Arguments::from_args();
    let mut cases = named(suites);
    if let Some(pattern) = arguments.filter.take_if(|_| !arguments.exact) {
        cases.retain(|case| matches(&pattern, &case.name));
        if cases.is_empty() {
            eprintln!("no case matches `{pattern}`: name a suite, or use suite::text");
            return ExitCode::FAILURE;
        }
    }
    // Most cases wait for the kernel or for programs.
    let twice_the_processors = available_parallelism().ok().map(|count| 2 * count.get());
    arguments.test_threads = arguments.test_threads.or(twice_the_processors);
    run_cases(cases, &arguments, |_, body| body())
}

/// `suite` matches all cases of a suite or a crate, and `suite::text` those whose name contains the text.
pub fn matches(pattern: &str, name: &str) -> bool {
    let (suite, text) = pattern.split_once("::").unwrap_or((pattern, ""));
    name.split_once("::")
        .is_some_and(|(first, rest)| first == suite && rest.contains(text))
}

/// Runs the function of a case, given the name of its suite.
pub type Fixture = fn(&str, fn() -> Result) -> Result;

/// As [`main`], but one case after the other, for groups of cases that share a cluster. A filter that names no group selects the cases
/// whose name contains it.
pub fn main_in_order(
    groups: impl IntoIterator<Item = (&'static str, Vec<Case>)>,
    fixture: Fixture,
) -> ExitCode {
    launch_if_requested();
    let mut arguments = Arguments {
        test_threads: Some(1),
        ..Arguments::from_args()
    };
    let mut cases = named(groups);
    if let Some(pattern) = arguments.filter.take_if(|_| !arguments.exact) {
        if cases.iter().any(|case| matches(&pattern, &case.name)) {
            cases.retain(|case| matches(&pattern, &case.name));
        } else {
            cases.retain(|case| case.name.contains(&pattern));
        }
        if cases.is_empty() {
            eprintln!("no case matches `{pattern}`: name a group, or a part of the name of a case");
            return ExitCode::FAILURE;
        }
    }
    run_cases(cases, &arguments, fixture)
}

/// The cases, with the name of their suite at the start of their own.
fn named(suites: impl IntoIterator<Item = (&'static str, Vec<Case>)>) -> Vec<Case> {
    suites
        .into_iter()
        .flat_map(|(suite, cases)| Case::group(suite, cases))
        .collect()
}

fn run_cases(mut cases: Vec<Case>, arguments: &Arguments, fixture: Fixture) -> ExitCode {
    if env::var_os(LACKING).is_some() {
        cases.retain(Case::lacks_kernel_feature);
    }
    if env::var_os(FEATURES).is_some() {
        cases.retain(Case::depends_on_kernel);
        if cases.is_empty() {
            eprintln!(
                "no selected case needs a kernel feature: add a `Need`, or remove the suite from KERNEL_SUITES"
            );
            return ExitCode::FAILURE;
        }
    }
    let times = Times::default();
    let trials = cases
        .into_iter()
        .map(|case| trial(case, fixture, times.clone()));
    let conclusion = run(arguments, trials.collect());
    times.print_slowest();
    conclusion.exit_code()
}

fn trial(case: Case, fixture: Fixture, times: Times) -> Trial {
    Trial::ignorable_test(case.name.clone(), move || {
        if let Some(reason) = case.needs.iter().find_map(|need| need.missing()) {
            println!("\nskipped: {}: {reason}", case.name);
            return Ok(Completion::ignored());
        }
        let _watchdog = Watchdog::start(&case.name);
        times.measure(&case.name, || run_case(&case.name, case.body, fixture))?;
        record_features(&case)?;
        Ok(Completion::Completed)
    })
}

/// Appends the kernel features that a case has tested to the file in [`FEATURES`], if it is set.
fn record_features(case: &Case) -> Result {
    let Some(file) = env::var_os(FEATURES) else {
        return Ok(());
    };
    let lines: String = case.kernel_features().map(|name| name + "\n").collect();
    let mut file = OpenOptions::new().create(true).append(true).open(file)?;
    Ok(file.write_all(lines.as_bytes())?)
}

fn run_case(name: &str, body: fn() -> Result, fixture: Fixture) -> std::result::Result<(), Failed> {
    let (suite, _) = name.split_once("::").unwrap_or_default();
    let result = catch_unwind(|| fixture(suite, body)).unwrap_or_else(|panic| {
        keep::wait_for_user(name, "panic, see above");
        resume_unwind(panic)
    });
    result.map_err(|error| {
        // The full description follows after all cases and can have thousands of lines.
        println!("{name}: {}", error.root_cause());
        let description = describe(&error);
        keep::wait_for_user(name, &description);
        Failed::from(description)
    })
}

/// The error with its causes and, if backtraces are enabled, the lines of the test that led to it.
fn describe(error: &anyhow::Error) -> String {
    let backtrace = error.backtrace().to_string();
    let places = backtrace
        .lines()
        .filter_map(|line| line.trim().strip_prefix("at ./tests/"));
    places.fold(format!("{error:#}"), |text, place| {
        format!("{text}\n  at tests/{place}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    mod traffic {
        pub fn first() -> crate::Result {
            Ok(())
        }
        pub use first as second;
    }

    #[test]
    fn a_pattern_names_a_whole_suite_and_a_part_of_a_case() {
        let name = "faults::chain::add_is_undone";
        assert!(matches("faults", name) && matches("faults::undone", name));
        assert!(!matches("fault", name) && !matches("chain", name));
        assert!(!matches("faults::del", name));
    }

    #[test]
    fn cases_have_the_path_as_name_and_all_requirements() {
        const COMMON: [Need; 1] = [Need::HeddleCni];
        let cases = cases![COMMON; traffic::first, traffic::second: [Need::Heddle]];
        let found = cases.into_iter().map(|case| (case.name, case.needs));
        let expected = [
            (
                "traffic::first".to_owned(),
                vec![Need::Root, Need::HeddleCni],
            ),
            (
                "traffic::second".to_owned(),
                vec![Need::Root, Need::HeddleCni, Need::Heddle],
            ),
        ];
        assert_eq!(found.collect::<Vec<_>>(), expected);
    }
}
