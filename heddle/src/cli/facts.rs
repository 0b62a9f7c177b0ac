//! `heddle facts`.

use std::process::ExitCode;

use cli_common::output::{Format, Result, readiness, wrapped_line};
use host_facts::Facts;
use host_setup::Settings;
use itertools::Itertools;

use super::setup;

pub async fn run(settings: &Settings, format: Format) -> Result {
    // Without root, a member would look like a new host.
    setup::require_root()?;
    format.print(&host_setup::facts::gather(settings).await?, text)?;
    Ok(ExitCode::SUCCESS)
}

/// Renders the facts that matter to a human reader. The JSON has all of them.
fn text(facts: &Facts, columns: usize) -> String {
    let cluster = facts.cluster.as_ref().map(|cluster| {
        let cidrs = cluster.cidrs.iter().join(", ");
        format!("{cidrs}; key {}", cluster.key_fingerprints.join(", "))
    });
    let installed = facts.installed.as_ref().map(|files| {
        let version = files.version.as_deref().unwrap_or("damaged");
        format!("{} ({version})", files.path)
    });
    let daemon = facts.daemon.as_ref().map(|daemon| {
        let state = readiness(daemon.ready);
        format!("{}, {state}", daemon.version)
    });
    let lines = [
        ("node", Some(facts.node.clone())),
        ("cluster", cluster),
        ("installed", installed),
        ("daemon", daemon),
    ];
    let line = |(name, value): (&str, Option<String>)| {
        let value = value.as_deref().unwrap_or("none");
        wrapped_line(columns, &format!("{name:>9}: "), value)
    };
    lines.map(line).concat()
}
