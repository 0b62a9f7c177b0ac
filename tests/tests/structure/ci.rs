//! Each test belongs to `.ci/run` or to a step of `.ci/release`. `make test` has all cases that are in no part of `tests/slow.txt`, so
//! it remains to check the parts, and the groups of the Kubernetes suite.
use crate::{expect_none, tree};

/// Parts that the step of the same name runs without `run-tests`.
const WITH_OWN_COMMANDS: [&str; 3] = ["relays", "kernels", "measurements"];

#[test]
fn each_part_of_the_slow_tests_has_a_step() {
    let list = tree::read("tests/slow.txt");
    let parts = list
        .lines()
        .filter_map(|line| line.strip_prefix('[')?.strip_suffix(']'));
    let parts = parts.filter(|part| !WITH_OWN_COMMANDS.contains(part));
    expect_steps(parts, &["test_part", "test_shipped_part", "--part"]);
    let release = tree::read(".ci/release");
    for part in WITH_OWN_COMMANDS {
        assert!(release.contains(&format!("\nstep_{part}()")), "{part}");
    }
}

#[test]
fn each_group_of_the_kubernetes_suite_has_a_step() {
    let source = tree::read("tests/tests/kubernetes/main.rs");
    let groups = source
        .lines()
        .filter_map(|line| line.trim().strip_prefix("name: \"")?.strip_suffix("\","));
    expect_steps(groups, &["test_kubernetes", "--"]);
}

/// In the scripts, or in the Makefile that they call, each name is the argument of one of these words.
fn expect_steps<'a>(names: impl Iterator<Item = &'a str>, commands: &[&str]) {
    let text = [".ci/run", ".ci/release", "Makefile"]
        .map(tree::read)
        .concat();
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
