//! Writes the results: the table, `latest.json`, the plots, and the page with figures and machine.
use std::fmt::Write;
use std::fs;
use std::path::Path;

use lab::report::Table;
use lab::{Result, find, headline};

use crate::plot;
use crate::row::{Findings, Row};
use crate::side::command_output;

const HEADER: [&str; 9] = [
    "what",
    "unit",
    "ours",
    "peer",
    "peer's name",
    "× better",
    "floor",
    "÷ floor",
    "runs",
];

/// The table for a terminal.
pub fn table(findings: &Findings) -> Table {
    let mut table = Table::new(&HEADER);
    for row in &findings.rows {
        table.row(cells(row));
    }
    table
}

fn cells(row: &Row) -> [String; 9] {
    let maybe = |value: Option<f64>| value.map(figure).unwrap_or_default();
    let ratio = |value: Option<f64>| value.map(|value| format!("{value:.2}")).unwrap_or_default();
    [
        row.what.clone(),
        row.unit.to_owned(),
        figure(row.ours),
        maybe(row.peer),
        row.peer_name.clone().unwrap_or_default(),
        ratio(row.ratio_peer),
        maybe(row.floor),
        ratio(row.ratio_floor),
        row.runs.to_string(),
    ]
}

/// Formats a value with three significant digits, and integers completely.
fn figure(value: f64) -> String {
    match value.abs() {
        _ if value == value.trunc() => format!("{value:.0}"),
        100.0.. => format!("{value:.0}"),
        10.0..100.0 => format!("{value:.1}"),
        1.0..10.0 => format!("{value:.2}"),
        _ => format!("{value:.3}"),
    }
}

/// Writes all files in `docs/benchmarks`, and the headline figures in README.
pub fn keep(findings: &Findings) -> Result {
    let dir = find::workspace().join("docs/benchmarks");
    fs::create_dir_all(&dir)?;
    // Must come first: the page contains the commit, and the files below make the checkout differ from it.
    let page = page(findings)?;
    let json = serde_json::to_string_pretty(&findings.rows)? + "\n";
    fs::write(dir.join("latest.json"), &json)?;
    for plot in &findings.plots {
        plot::draw(plot, &dir.join(format!("{}.svg", plot.file)))?;
    }
    fs::write(dir.join("README.md"), page)?;
    let readme = find::workspace().join("README.md");
    let text = headline::insert(&fs::read_to_string(&readme)?, &json)?;
    Ok(fs::write(readme, text)?)
}

fn page(findings: &Findings) -> Result<String> {
    let mut page = "# Benchmarks\n\nWritten by `make bench`; the figures are also in [latest.json](latest.json), and \
        [performance.md](../performance.md)\ndescribes the method.\n\n## Machine and versions\n\n| | |\n|---|---|\n"
        .to_owned();
    for (what, value) in machine() {
        writeln!(page, "| {what} | {value} |")?;
    }
    if !findings.skipped.is_empty() {
        page += "\n## Not measured\n\n";
        for skipped in &findings.skipped {
            writeln!(page, "- {skipped}")?;
        }
    }
    writeln!(
        page,
        "\n## Figures\n\n| {} |\n|{}",
        HEADER.join(" | "),
        "---|".repeat(HEADER.len())
    )?;
    for row in &findings.rows {
        writeln!(page, "| {} |", cells(row).join(" | "))?;
    }
    page += "\n## Plots\n";
    for plot in &findings.plots {
        writeln!(page, "\n![{}]({}.svg)", plot.title, plot.file)?;
    }
    Ok(page)
}

/// The machine and the versions.
fn machine() -> Vec<(&'static str, String)> {
    let here = Path::new("/");
    let of = |file: &str, key: &str| {
        let text = fs::read_to_string(file).unwrap_or_default();
        let line = text.lines().find_map(|line| line.strip_prefix(key));
        let value = line.unwrap_or_default();
        value
            .trim_start_matches([' ', '\t', ':', '='])
            .trim_matches('"')
            .to_owned()
    };
    let processors = std::thread::available_parallelism().map_or(0, usize::from);
    vec![
        ("date", command_output("date -u +%F", here)),
        (
            "processor",
            format!(
                "{}, {processors} of them",
                of("/proc/cpuinfo", "model name")
            ),
        ),
        ("memory", of("/proc/meminfo", "MemTotal")),
        ("kernel", command_output("uname -r", here)),
        ("system", of("/etc/os-release", "PRETTY_NAME")),
        ("rustc", command_output("rustc --version", here)),
        (
            "heddle",
            command_output("git describe --always --dirty", find::workspace()),
        ),
    ]
}
