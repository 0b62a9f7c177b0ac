//! Plays scenarios with both implementations, and describes each difference in one line.
use std::collections::BTreeSet;

use anyhow::{Context, anyhow, bail, ensure};
use lab::Result;
use serde_json::Value;

use crate::parity::differences::Differences;
use crate::parity::host::Implementation::{Heddle, Reference};
use crate::parity::host::Outcome;
use crate::parity::lifecycle::{Record, play, take_over};
use crate::parity::scenario::{Expectation, Scenario};

/// Fails with all scenarios that have an undeclared difference.
pub fn compare_all(scenarios: Vec<Scenario>) -> Result {
    let declared = Differences::load()?;
    let mut reports = Vec::new();
    for scenario in &scenarios {
        let text = scenario.to_string();
        match compare(scenario) {
            Ok(mut lines) => {
                lines.retain(|line| !declared.declares(&text, line));
                if !lines.is_empty() {
                    reports.push(format!("{text}\n  {}", lines.join("\n  ")));
                }
            }
            Err(error) => reports.push(format!("{text}\n  {error:#}")),
        }
    }
    if reports.is_empty() {
        return Ok(());
    }
    let summary = format!("{} of {} scenarios differ", reports.len(), scenarios.len());
    // The harness prints the root cause at once, and the context after all cases.
    Err(anyhow!(summary).context(format!("\n{}\n", reports.join("\n\n"))))
}

fn compare(scenario: &Scenario) -> Result<Vec<String>> {
    let reference = play(scenario, Reference).context("the reference")?;
    let heddle = play(scenario, Heddle).context("Heddle")?;
    ensure_expected(scenario.expect, &reference, &heddle)?;
    let mut lines = compare_records("", &reference, &heddle);
    if reference.step("DEL").is_some() {
        let takeover = take_over(scenario).context("the takeover")?;
        lines.extend(compare_records("takeover: ", &reference, &takeover));
    }
    Ok(lines)
}

fn ensure_expected(expected: Expectation, reference: &Record, heddle: &Record) -> Result {
    let failure = |record: &Record, name| record.step(name)?.outcome.clone().err();
    let add = failure(reference, "ADD");
    let check = failure(reference, "CHECK");
    match expected {
        Expectation::Healthy => {
            if let Some(failure) = add.or(check) {
                bail!("the reference fails: {failure}");
            }
        }
        Expectation::Damaged => ensure!(check.is_some(), "the reference's CHECK does not fail"),
        Expectation::Rejected(code) => {
            ensure!(add.is_some(), "the reference's ADD does not fail");
            if let Some(failure) = failure(heddle, "ADD") {
                ensure!(failure.code == code, "expected code {code}: {failure}");
            }
        }
        Expectation::Anything => {}
    }
    Ok(())
}

fn compare_records(prefix: &str, reference: &Record, heddle: &Record) -> Vec<String> {
    let mut lines = Vec::new();
    for ours in &heddle.steps {
        let Some(theirs) = reference.step(ours.name) else {
            continue;
        };
        let name = format!("{prefix}{}", ours.name);
        if theirs.outcome.is_ok() != ours.outcome.is_ok() {
            lines.push(format!(
                "{name}: reference {}, Heddle {}",
                describe(&theirs.outcome),
                describe(&ours.outcome)
            ));
            if ours.name == "ADD" {
                // The states have nothing in common.
                break;
            }
        }
        let states = [&theirs.state, &ours.state, &heddle.initial];
        compare_values(&name, states, &mut lines);
    }
    lines
}

fn describe(outcome: &Outcome) -> String {
    match outcome {
        Ok(()) => "succeeds".into(),
        Err(failure) => format!("fails: {}", failure.to_string().replace('\n', " ")),
    }
}

/// Descends to the values that differ. `null` stands for a missing one.
fn compare_values(path: &str, values: [&Value; 3], lines: &mut Vec<String>) {
    match values {
        [reference, heddle, _] if reference == heddle => {}
        [Value::Object(reference), Value::Object(heddle), _] => {
            let keys: BTreeSet<_> = reference.keys().chain(heddle.keys()).collect();
            for key in keys {
                let values = values.map(|value| &value[key]);
                compare_values(&format!("{path} > {key}"), values, lines);
            }
        }
        [Value::Array(reference), Value::Array(heddle), _]
            if reference.len() == heddle.len() && reference.iter().all(Value::is_object) =>
        {
            for index in 0..reference.len() {
                let values = values.map(|value| &value[index]);
                compare_values(&format!("{path} > {index}"), values, lines);
            }
        }
        [reference, heddle, initial] => {
            let remark = if heddle == initial { " as before" } else { "" };
            lines.push(format!(
                "{path}: reference {reference}, Heddle {heddle}{remark}"
            ));
        }
    }
}
