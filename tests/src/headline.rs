//! The headline figures in README, which `make bench` takes from its results.
use std::fmt::Write;

use anyhow::Context;
use serde::Deserialize;

use crate::Result;

const START: &str = "<!-- written by make bench -->\n";
const END: &str = "<!-- end of figures -->\n";

/// The lines of the table: the id in the results, and the description in README.
const LINES: [(&str, &str); 12] = [
    (
        "pod.add.v4/reference-1.10.0",
        "attach a container: plugins only",
    ),
    (
        "attach.add",
        "attach it to an isolated network: CPU time with the daemon",
    ),
    ("docker_run.port.wall", "`docker run` with a published port"),
    (
        "docker.far.isolated.trip",
        "two Docker hosts: busy round trip",
    ),
    (
        "docker.far.isolated.rare",
        "two Docker hosts: rare connection",
    ),
    (
        "docker.far.isolated.nginx",
        "two Docker hosts: nginx without keep-alive",
    ),
    (
        "docker.near.isolated.rare",
        "one Docker host: rare connection",
    ),
    (
        "packet.direct.v4.chart.trip",
        "two Kubernetes nodes: busy round trip",
    ),
    (
        "packet.direct.v4.chart.rare",
        "two Kubernetes nodes: rare connection",
    ),
    (
        "packet.direct.v4.chart.nginx",
        "two Kubernetes nodes: nginx without keep-alive",
    ),
    (
        "packet.near.v4.chart.idle",
        "one Kubernetes node: round trip in an idle pool",
    ),
    ("served.memory.10", "memory of the daemon with 10 peers"),
];

#[derive(Deserialize)]
struct Row {
    id: String,
    unit: String,
    ours: f64,
    peer: Option<f64>,
    peer_name: Option<String>,
    ratio_peer: Option<f64>,
}

#[derive(Debug)]
pub struct Figure {
    /// Its description in Markdown.
    pub what: &'static str,
    /// Heddle's value, with its unit.
    pub ours: String,
    /// What Heddle is compared with.
    pub peer: String,
    /// The peer's value, with its unit.
    pub theirs: String,
    /// How many times better Heddle is.
    pub ratio: f64,
}

/// The headline figures of `results`, the content of `latest.json`. Those whose peer was not
/// measured are left out.
pub fn figures(results: &str) -> Result<Vec<Figure>> {
    let rows: Vec<Row> = serde_json::from_str(results)?;
    let figure = |(id, what): (&str, &'static str)| {
        let row = rows.iter().find(|row| row.id == id)?;
        Some(Figure {
            what,
            ours: with_unit(row.ours, &row.unit),
            peer: row.peer_name.clone()?,
            theirs: with_unit(row.peer?, &row.unit),
            ratio: row.ratio_peer?,
        })
    };
    Ok(LINES.into_iter().filter_map(figure).collect())
}

/// Large values get a larger unit.
fn with_unit(value: f64, unit: &str) -> String {
    match unit {
        "µs" if value >= 1e3 => format!("{:.1} ms", value / 1e3),
        _ => format!("{value:.1} {unit}"),
    }
}

pub fn insert(readme: &str, results: &str) -> Result<String> {
    let (before, rest) = readme
        .split_once(START)
        .context("README lacks the start of the figures")?;
    let (_, after) = rest
        .split_once(END)
        .context("README lacks the end of the figures")?;
    let mut table = "| figure | Heddle | compared with |\n|---|---|---|\n".to_owned();
    for figure in figures(results)? {
        let Figure {
            what,
            ours,
            peer,
            theirs,
            ..
        } = figure;
        writeln!(table, "| {what} | {ours} | {theirs}, {peer} |")?;
    }
    Ok(format!("{before}{START}\n{table}\n{END}{after}"))
}
