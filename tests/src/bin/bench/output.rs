//! Writes the results: the table, `latest.json`, the plots, and the page with figures and machine.
use std::fmt::Write;
use std::fs;
use std::path::Path;

use anyhow::Context;
use lab::report::Table;
use lab::{Result, find, headline};

use crate::plot;
use crate::row::{Findings, Plot, Row};
use crate::side::command_output;

const DIRECTORY: &str = "docs/develop/benchmarks";
const FIGURES: &str = "\n## Figures\n";
const PLOTS: &str = "\n## Plots\n";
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
    write(&findings.rows, &findings.plots, page(findings)?)
}

/// The same for some sections. The other figures stay, and the page names the commit of each part.
pub fn keep_sections(sections: &[&str], findings: &Findings) -> Result {
    let read = |name: &str| fs::read_to_string(find::workspace().join(DIRECTORY).join(name));
    let mut rows: Vec<Row> = serde_json::from_str(&read("latest.json")?)?;
    let mut next = rows.len();
    for row in &findings.rows {
        if let Some(index) = rows.iter().position(|old| old.id == row.id) {
            rows.remove(index);
            next = index;
        }
        rows.insert(next, row.clone());
        next += 1;
    }
    let page = read("README.md")?;
    let (head, rest) = page.split_once(FIGURES).context("no figures")?;
    let (_, plots) = rest.split_once(PLOTS).context("no plots")?;
    let is_named = |(what, _): &(&str, String)| ["date", "processor", "heddle"].contains(what);
    let versions = machine().into_iter().filter(is_named);
    let versions: Vec<String> = versions.map(|(_, value)| value).collect();
    let lines = head.split_inclusive('\n');
    let head: String = lines.map(|line| without(line, sections)).collect();
    let sections = sections.join(", ");
    let line = format!("| sections {sections} | {} |\n", versions.join("; "));
    let (table, notes) = head.rsplit_once("|\n").context("no machine")?;
    let page = format!("{table}|\n{line}{notes}{}{PLOTS}{plots}", figures(&rows));
    write(&rows, &findings.plots, page)
}

/// A line of the table of versions without these sections; empty if it names no other section.
fn without(line: &str, sections: &[&str]) -> String {
    let cells = line.strip_prefix("| sections ");
    let Some((names, versions)) = cells.and_then(|cells| cells.split_once(" | ")) else {
        return line.to_owned();
    };
    let is_kept = |name: &&str| !sections.contains(name);
    let names: Vec<&str> = names.split(", ").filter(is_kept).collect();
    if names.is_empty() {
        return String::new();
    }
    format!("| sections {} | {versions}", names.join(", "))
}

fn write(rows: &[Row], plots: &[Plot], page: String) -> Result {
    let dir = find::workspace().join(DIRECTORY);
    fs::create_dir_all(&dir)?;
    let json = serde_json::to_string_pretty(rows)? + "\n";
    fs::write(dir.join("latest.json"), &json)?;
    for plot in plots {
        plot::draw(plot, &dir.join(format!("{}.svg", plot.file)))?;
    }
    fs::write(dir.join("README.md"), page)?;
    let readme = find::workspace().join("README.md");
    let text = headline::insert(&fs::read_to_string(&readme)?, &json)?;
    Ok(fs::write(readme, text)?)
}

fn figures(rows: &[Row]) -> String {
    let (header, rule) = (HEADER.join(" | "), "---|".repeat(HEADER.len()));
    let line = |row| format!("| {} |\n", cells(row).join(" | "));
    let lines: String = rows.iter().map(line).collect();
    format!("{FIGURES}\n| {header} |\n|{rule}\n{lines}")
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
    page += &figures(&findings.rows);
    page += PLOTS;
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
