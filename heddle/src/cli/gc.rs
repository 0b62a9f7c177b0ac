//! `heddle gc`: the removed objects as lines of text.

use std::process::ExitCode;

use cli_common::output::{Format, Result, wrapped_line};
use diagnosis::gc::{self, Leftover};
use node_api::config::Config;

pub fn run(config: &Config, dry_run: bool, format: Format) -> Result {
    let leftovers = gc::gc(config, dry_run)?;
    format.print(&leftovers[..], |leftovers, columns| {
        text(leftovers, dry_run, columns)
    })?;
    Ok(ExitCode::SUCCESS)
}

pub fn text(leftovers: &[Leftover], dry_run: bool, columns: usize) -> String {
    if leftovers.is_empty() {
        return "no lease and no link of a deleted pod remains".to_owned();
    }
    let head = if dry_run { "left over: " } else { "removed: " };
    let lines = leftovers.iter().map(|leftover| {
        let container = leftover.container.as_deref().unwrap_or("unknown");
        let object = format!(
            "{} {} of container {container}",
            leftover.kind, leftover.object
        );
        wrapped_line(columns, head, &object)
    });
    lines.collect()
}
