//! The command line of `heddle`, as its help describes it.
use std::process::Command;

use anyhow::ensure;
use lab::{Result, find};

/// The options that all commands have are below this heading.
const GLOBAL_OPTIONS: &str = "Configuration options:";

/// The help for these arguments, or the error in them. clap parses all that precede `--help`, and the command does not run.
pub fn help(arguments: &[&str]) -> Result<String> {
    lab::build_programs();
    #[allow(clippy::disallowed_methods, reason = "it runs the program under test")]
    let mut command = Command::new(find::heddle()?);
    let output = command.env_clear().args(arguments).arg("--help").output()?;
    let error = String::from_utf8(output.stderr)?;
    let error = error.lines().next().unwrap_or_default();
    ensure!(output.status.success(), "{error}");
    Ok(String::from_utf8(output.stdout)?)
}

/// A section for this command, and one for each command below it.
pub fn sections(command: &[&str]) -> Result<String> {
    let help = help(command)?;
    let paragraphs: Vec<&str> = help
        .trim_end()
        .split("\n\n")
        .filter(|paragraph| command.is_empty() || !paragraph.starts_with(GLOBAL_OPTIONS))
        .collect();
    let title = [&["heddle"], command].concat().join(" ");
    let text = paragraphs.join("\n\n");
    let lines: Vec<&str> = text.lines().map(str::trim_end).collect();
    let mut page = format!("\n## {title}\n\n```text\n{}\n```\n", lines.join("\n"));
    let list = paragraphs
        .iter()
        .find_map(|paragraph| paragraph.strip_prefix("Commands:\n"));
    let names = list
        .unwrap_or_default()
        .lines()
        .filter_map(|line| line.strip_prefix("  ")?.split(' ').next())
        .filter(|name| !["", "help"].contains(name));
    for name in names {
        page += &sections(&[command, &[name]].concat())?;
    }
    Ok(page)
}
