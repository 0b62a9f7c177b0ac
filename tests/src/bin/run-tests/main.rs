//! `make test` and `make test-all`: runs the cases of all test executables side by side, each in its own process and with a time limit.
//!
//! `cargo test` runs one executable after the other, so the processors idle while the lab waits, and it cannot end a case that hangs.
//! cargo-nextest can, but Debian has no package of it, and it takes longer to build than these tests take to run.
//!
//! Usage: `cargo test --no-run --message-format json | run-tests SELECTION...`; see [`Selection`].
#![allow(clippy::print_stdout)]

mod executable;
mod selection;

use std::env;
use std::io::stdin;
use std::process::ExitCode;
use std::thread::available_parallelism;

use anyhow::ensure;
use lab::Result;
use lab::time_limit::Times;
use libtest_mimic::{Arguments, Completion, Trial};

use executable::{Case, Outcome};
use selection::Selection;

/// Most cases wait for the kernel or for programs.
const CASES_PER_PROCESSOR: usize = 3;

fn main() -> ExitCode {
    run().unwrap_or_else(|error| {
        eprintln!("run-tests: {error:#}");
        ExitCode::FAILURE
    })
}

fn run() -> Result<ExitCode> {
    let selection = Selection::from_arguments(env::args().skip(1).collect());
    let cases = selection.apply(executable::cases(stdin().lock())?)?;
    ensure!(!cases.is_empty(), "cargo has built no test");
    let threads = env::var("RUST_TEST_THREADS").ok().map(|text| text.parse());
    let arguments = Arguments {
        test_threads: threads
            .transpose()?
            .or(Some(CASES_PER_PROCESSOR * available_parallelism()?.get())),
        ..Arguments::default()
    };
    let times = Times::default();
    let trials = cases.into_iter().map(|case| trial(case, times.clone()));
    let conclusion = libtest_mimic::run(&arguments, trials.collect());
    times.print_slowest();
    Ok(conclusion.exit_code())
}

fn trial(case: Case, times: Times) -> Trial {
    Trial::ignorable_test(case.name.clone(), move || {
        match times.measure(&case.name, || case.run())? {
            Outcome::Passed => Ok(Completion::Completed),
            Outcome::Skipped(reason) => {
                println!("skipped: {}: {reason}", case.name);
                Ok(Completion::ignored())
            }
            Outcome::Failed(output) => Err(output.into()),
        }
    })
}
