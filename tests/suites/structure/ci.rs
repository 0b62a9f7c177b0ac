//! Each test belongs to a step of `.ci/run`, `.ci/release` or `.ci/weekly`. `make test` has all
//! cases that `tests/slow.txt` does not declare slow, so it remains to check its parts, and the
//! groups of the Kubernetes suite.
use std::collections::BTreeSet;
use std::process::Command;

use anyhow::ensure;
use lab::Result;
use lab::find::workspace;

use crate::{expect_none, tree};

const GATE: &str = ".ci/release";
const WEEKLY: &str = ".ci/weekly";
/// Parts that the step of the same name runs in virtual machines.
const WITH_OWN_COMMANDS: [&str; 2] = ["relays", "kernels"];

#[test]
fn each_part_of_the_slow_tests_has_a_step() {
    let list = tree::read("tests/slow.txt");
    let parts = list
        .lines()
        .filter_map(|line| line.strip_prefix('[')?.strip_suffix(']'));
    let parts = parts.filter(|part| *part != "quick" && !WITH_OWN_COMMANDS.contains(part));
    expect_steps(parts, &["test_part", "test_shipped_part", "run_part"]);
    for part in WITH_OWN_COMMANDS {
        check_step(part).unwrap();
    }
}

#[test]
fn each_group_of_the_kubernetes_suite_has_a_step() {
    let source = tree::read("tests/suites/kubernetes/main.rs");
    let groups = source
        .lines()
        .filter_map(|line| line.trim().strip_prefix("name: \"")?.strip_suffix("\","));
    expect_steps(groups, &["test_kubernetes", "run_kubernetes"]);
}

#[test]
fn no_step_is_in_both_scripts() {
    let gate: BTreeSet<String> = steps(GATE).into_iter().collect();
    let both = steps(WEEKLY)
        .into_iter()
        .filter(|step| gate.contains(step))
        .map(|step| format!("{step} is in {GATE} and in {WEEKLY}"));
    expect_none(both.collect());
}

#[test]
fn each_step_is_described() {
    for script in [GATE, WEEKLY] {
        let text = tree::read(script);
        let functions: Vec<String> = text
            .lines()
            .filter_map(|line| line.strip_prefix("step_")?.strip_suffix("() {"))
            .map(|name| name.replace('_', "-"))
            .collect();
        assert_eq!(
            functions,
            steps(script),
            "{script}: each step needs `describe`"
        );
    }
}

/// Fails unless one of the two scripts has a step with this name.
pub fn check_step(name: &str) -> Result {
    let mut all = [GATE, WEEKLY].into_iter().flat_map(steps);
    ensure!(
        all.any(|step| step == name),
        "there is no step {name}: see `{GATE} --list` and `{WEEKLY} --list`"
    );
    Ok(())
}

/// The steps that a script has described, and can therefore run.
#[allow(clippy::disallowed_methods, reason = "only the script knows its steps")]
fn steps(script: &str) -> Vec<String> {
    let output = Command::new(workspace().join(script))
        .arg("--own-steps")
        .output()
        .unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    let lines = String::from_utf8(output.stdout).unwrap();
    let names = lines.lines().filter_map(|line| line.split(' ').next());
    names.map(str::to_owned).collect()
}

/// In the scripts, or in the makefiles that they call, each name is the argument of one of these
/// words.
fn expect_steps<'a>(names: impl Iterator<Item = &'a str>, commands: &[&str]) {
    let scripts = [".ci/run", GATE, WEEKLY, "Makefile"].map(tree::read);
    let text = scripts.concat() + &tree::read_all("", "mk");
    let words: Vec<&str> = text
        .lines()
        .filter(|line| !line.starts_with('#'))
        .flat_map(|line| line.split([' ', ',', ';', ')']))
        .collect();
    let has_step = |name: &str| {
        words
            .windows(2)
            .any(|pair| commands.contains(&pair[0]) && pair[1] == name)
    };
    let (run, left_out): (Vec<_>, Vec<_>) = names.partition(|name| has_step(name));
    assert!(!run.is_empty(), "no name is recognised");
    expect_none(
        left_out
            .iter()
            .map(|name| format!("no step runs {name}"))
            .collect(),
    );
}
