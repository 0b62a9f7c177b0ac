//! The commands in documents name existing targets, tests, subcommands and options.
use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::LazyLock;

use anyhow::{Context, ensure};
use lab::Result;

use crate::markdown::documents;
use crate::{ci, expect_none, help, is_example, tree};

static MAKEFILES: LazyLock<String> =
    LazyLock::new(|| tree::read("Makefile") + &tree::read_all("", "mk"));
static SOURCES: LazyLock<String> = LazyLock::new(|| tree::read_all("", "rs"));
static MANIFESTS: LazyLock<String> = LazyLock::new(|| tree::read_all("", "toml"));

#[test]
fn commands_in_documents_are_valid() {
    let mut invalid = Vec::new();
    // Many pages have the same commands, and a check may run a program.
    let mut checked = HashSet::new();
    for (path, document) in documents() {
        for code in document.code {
            let is_new = checked.insert(code.clone());
            if is_new && let Err(error) = check_line(&code) {
                invalid.push(format!("{}: `{code}`: {error:#}", path.display()));
            }
        }
    }
    expect_none(invalid);
}

#[test]
fn invalid_commands_are_noticed() {
    for line in [
        "make nothing",
        "make test NO_SUCH_VARIABLE=1",
        "make build && make test SUITES=\"bridge nothing\"",
        "make try T=structure",
        "make try T=bridge::no_such_case",
        "make bench BENCH=pod,nothing",
        "sudo dist/heddle nothing",
        "HEDDLE_LOG=debug heddle status --nothing # comment",
        "heddle trace a b --proto nothing",
        "kubectl exec POD -- /heddle cluster nothing",
        "./install.sh --nothing",
        ".ci/release long nothing",
        "cargo test -p nothing",
        "cargo test --workspace --test nothing",
        "cargo test --workspace --lib no_such_test",
    ] {
        assert!(check_line(line).is_err(), "{line}");
    }
}

fn check_line(line: &str) -> Result {
    let line = line.split(" #").next().unwrap_or_default();
    line.split(['|', '&', ';']).try_for_each(|command| {
        let words = words(command);
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        check(&words)
    })
}

/// Splits at spaces outside of double quotes.
fn words(command: &str) -> Vec<String> {
    let mut is_quoted = false;
    let words = command.split(|c| {
        is_quoted ^= c == '"';
        c == ' ' && !is_quoted
    });
    words
        .filter(|word| !word.is_empty())
        .map(|word| word.replace('"', ""))
        .collect()
}

fn check(words: &[&str]) -> Result {
    match words {
        ["sudo", rest @ ..] => check(rest),
        [variable, rest @ ..] if variable.contains('=') => check(rest),
        ["kubectl", ..] => check(words.split(|word| *word == "--").nth(1).unwrap_or_default()),
        ["make", arguments @ ..] => arguments.iter().copied().try_for_each(check_make),
        [".ci/release" | ".ci/weekly", arguments @ ..] => arguments
            .iter()
            .filter(|word| !word.starts_with('-') && !is_placeholder(word))
            .try_for_each(|step| ci::check_step(step)),
        ["cargo", "test", arguments @ ..] => check_cargo_test(arguments),
        ["install.sh" | "./install.sh", options @ ..] => {
            check(&[&["heddle", "install"], options].concat())
        }
        [program, arguments @ ..]
            if program.rsplit('/').next() == Some("heddle") && !arguments.is_empty() =>
        {
            help::help(arguments).map(drop)
        }
        _ => Ok(()),
    }
}

fn check_make(argument: &str) -> Result {
    let Some((variable, value)) = argument.split_once('=') else {
        let mut rules = MAKEFILES.lines().filter_map(|line| line.split_once(':'));
        let exists = rules.any(|(targets, _)| {
            !targets.starts_with(['\t', '#']) && targets.split(' ').any(|name| name == argument)
        });
        ensure!(exists, "there is no target {argument}");
        return Ok(());
    };
    let mut values = value
        .split([' ', ','])
        .filter(|value| !is_placeholder(value));
    match variable {
        "T" => values.try_for_each(check_case),
        "SUITES" => values
            .filter(|suite| *suite != "structure")
            .try_for_each(check_case),
        "BENCH" => values.try_for_each(|section| {
            let exists = tree::read("tests/bench/src/main.rs").contains(&format!("{section:?}"));
            ensure!(exists, "the benchmark has no section {section}");
            Ok(())
        }),
        _ => {
            let is_read =
                MAKEFILES.contains(variable) || SOURCES.contains(&format!("\"{variable}\""));
            ensure!(is_read, "nothing reads {variable}");
            Ok(())
        }
    }
}

fn is_placeholder(value: &str) -> bool {
    !value.contains(char::is_lowercase) || value.starts_with("suite::") || is_example(value)
}

/// A suite of the lab, optionally followed by parts of the name of a case.
fn check_case(pattern: &str) -> Result {
    let (suite, case) = pattern.split_once("::").unwrap_or((pattern, ""));
    let suite = format!("tests/suites/{suite}");
    let file = format!("{suite}.rs");
    ensure!(tree::exists(&file), "there is no suite {file}");
    let mut source = tree::read(file);
    if tree::exists(&suite) {
        source += &tree::read_all(&suite, "rs");
    }
    check_filter(case, &source)
}

fn check_cargo_test(arguments: &[&str]) -> Result {
    let mut arguments = arguments.iter().copied();
    let is_declared = |name: &str| MANIFESTS.contains(&format!("\nname = \"{name}\""));
    while let Some(argument) = arguments.next() {
        match argument {
            "-p" | "--bin" | "--test" => {
                let name = arguments.next().context("a name is missing")?;
                let files = [format!("tests/{name}.rs"), format!("tests/{name}/main.rs")];
                let is_file = |path: &PathBuf| files.iter().any(|end| path.ends_with(end));
                let exists = is_declared(name)
                    || argument == "--test" && tree::files("", "rs").iter().any(is_file);
                ensure!(exists, "there is no {name}");
            }
            _ if argument.starts_with('-') || is_placeholder(argument) => {}
            filter => check_filter(filter, &SOURCES)?,
        }
    }
    Ok(())
}

/// Each part of the filter occurs in the name of a module or function.
fn check_filter(filter: &str, source: &str) -> Result {
    for part in filter.split("::") {
        let mut names = ["fn ", "mod "]
            .into_iter()
            .flat_map(|keyword| source.split(keyword).skip(1))
            .filter_map(|rest| rest.split(['(', '<', ';', ' ', '\n']).next());
        ensure!(
            names.any(|name| name.contains(part)),
            "no test has {part} in its name"
        );
    }
    Ok(())
}
