//! Writes the results: the table, `latest.json`, the plots, and the page with figures and machine.
use std::fmt::Write;
use std::fs;
use std::path::Path;

use lab::report::Table;
use lab::{Result, find, headline};

use crate::plot;
use crate::row::{Findings, Row};
use crate::side::command_output;

const DIRECTORY: &str = "docs/develop/benchmarks";
const CHART: &str = "headline.svg";
/// Smaller ratios are printed as 0.99 or less.
const BEHIND: f64 = 0.995;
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
        row.unit.clone(),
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

/// Writes all files in `docs/develop/benchmarks`, and the headline figures in README.
pub fn keep(findings: &Findings) -> Result {
    let dir = find::workspace().join(DIRECTORY);
    // The page says whether the checkout has changes, so no file is written before.
    let page = page(findings)?;
    fs::create_dir_all(&dir)?;
    let json = serde_json::to_string_pretty(&findings.rows)? + "\n";
    fs::write(dir.join("latest.json"), &json)?;
    plot::draw_ratios(&headline::figures(&json)?, &dir.join(CHART))?;
    for plot in &findings.plots {
        plot::draw(plot, &dir.join(format!("{}.svg", plot.file)))?;
    }
    fs::write(dir.join("README.md"), page)?;
    let readme = find::workspace().join("README.md");
    let text = headline::insert(&fs::read_to_string(&readme)?, &json)?;
    Ok(fs::write(readme, text)?)
}

fn figures(title: &str, rows: Vec<&Row>) -> String {
    let (header, rule) = (HEADER.join(" | "), "---|".repeat(HEADER.len()));
    let line = |row| format!("| {} |\n", cells(row).join(" | "));
    let lines: String = rows.into_iter().map(line).collect();
    format!("\n## {title}\n\n| {header} |\n|{rule}\n{lines}")
}

fn page(findings: &Findings) -> Result<String> {
    let mut page = format!(
        "# Benchmarks\n\n![How many times better Heddle is than its peers]({CHART})\n\n\
         Written by one run of `make bench`; the figures are also in [latest.json](latest.json), and \
         [performance.md](../performance.md)\ndescribes the method.\n\n## Machine and versions\n\n| | |\n|---|---|\n"
    );
    for (what, value) in machine() {
        writeln!(page, "| {what} | {value} |")?;
    }
    if !findings.skipped.is_empty() {
        page += "\n## Not measured\n\n";
        for skipped in &findings.skipped {
            writeln!(page, "- {skipped}")?;
        }
    }
    let (behind, others) = findings
        .rows
        .iter()
        .partition(|row| row.ratio_peer.is_some_and(|ratio| ratio < BEHIND));
    page += &figures("Where Heddle is behind", behind);
    page += &figures("Other figures", others);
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
