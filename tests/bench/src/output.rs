//! The rows as tables, for a terminal and in Markdown.
use lab::report::Table;

use crate::row::{Findings, Row};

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

pub fn table(findings: &Findings) -> Table {
    let mut table = Table::new(&HEADER);
    for row in &findings.rows {
        table.row(cells(row));
    }
    table
}

/// The cells of a row, in the order of [`HEADER`].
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
pub fn figure(value: f64) -> String {
    match value.abs() {
        _ if value == value.trunc() => format!("{value:.0}"),
        100.0.. => format!("{value:.0}"),
        10.0..100.0 => format!("{value:.1}"),
        1.0..10.0 => format!("{value:.2}"),
        _ => format!("{value:.3}"),
    }
}

pub fn markdown(header: &[&str], rows: impl IntoIterator<Item: AsRef<[String]>>) -> String {
    let rule = "---|".repeat(header.len());
    let mut text = format!("| {} |\n|{rule}\n", header.join(" | "));
    for cells in rows {
        text += &format!("| {} |\n", cells.as_ref().join(" | "));
    }
    text
}
