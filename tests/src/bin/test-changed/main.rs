//! `make test-changed`: prints and runs the tests that the changes in the checkout need, according to `tests/changes.toml`.
//!
//! Usage: `test-changed [--base REVISION] [--plan] [--steps yes|no]`; the Makefile passes its variables `BASE`, `PLAN` and `STEPS`.
#![allow(clippy::print_stdout)]

mod diff;
mod options;
mod plan;

use std::env;
use std::process::{Command, ExitCode};

use anyhow::{Context, ensure};
use lab::changes::{Inventory, Table};
use lab::{Result, find};

use diff::Diff;
use options::Options;
use plan::Plan;

/// It also runs the steps of `.ci/weekly`.
const STEPS: &str = ".ci/release";

fn main() -> ExitCode {
    if let Err(error) = run() {
        eprintln!("test-changed: {error:#}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn run() -> Result {
    let options = Options::parse(env::args().skip(1))?;
    let diff = Diff::read(find::workspace(), options.base.as_deref())?;
    if diff.files.is_empty() {
        println!(
            "no file has changed since {}: set BASE to an earlier revision",
            diff.base
        );
        return Ok(());
    }
    let plan = Plan::new(&Table::read()?, &Inventory::read()?, &diff.files);
    println!("changed files since {}: {}", diff.base, diff.files.len());
    print!("{plan}");
    let steps = Vec::from_iter(plan.steps.iter().cloned());
    if !steps.is_empty() {
        println!("steps:");
        execute(STEPS, &[&["--list".to_owned()], &steps[..]].concat())?;
    }
    if options.only_plan {
        return Ok(());
    }
    for arguments in plan.calls_of_make() {
        execute("make", &arguments)?;
    }
    if steps.is_empty() {
        return Ok(());
    }
    if options.with_steps {
        return execute(STEPS, &steps);
    }
    println!("not run: {STEPS} {}", steps.join(" "));
    Ok(())
}

fn execute(program: &str, arguments: &[String]) -> Result {
    #[allow(clippy::disallowed_methods, reason = "it runs tests")]
    let mut command = Command::new(program);
    command.args(arguments).current_dir(find::workspace());
    let status = command.status().context(program.to_owned())?;
    ensure!(
        status.success(),
        "`{program} {}` has failed",
        arguments.join(" ")
    );
    Ok(())
}
