//! The headline figures in README, which `make bench` takes from its results.
use std::fmt::Write;

use anyhow::Context;
use serde::Deserialize;

use crate::Result;

const START: &str = "<!-- written by make bench -->\n";
const END: &str = "<!-- end of figures -->\n";

/// The ids of rows in the results, with their descriptions in README.
const FIGURES: [(&str, &str); 9] = [
    ("pod.add.v4", "time of ADD with `bridge` and `host-local`"),
    ("pod.del.v4", "time until their DEL returns"),
    ("packet.fast_path.tcp.p50", "TCP round trip through VXLAN"),
    ("packet.direct.tcp.p50", "TCP round trip on a direct route"),
    ("workloads.http", "CPU time of HTTP without keep-alive"),
    ("workloads.dns", "CPU time of DNS queries"),
    ("workloads.calm", "CPU time of 1,000 calm connections"),
    ("workloads.busy", "CPU time of 100 busy connections"),
    ("workloads.stream", "CPU time of one stream"),
];

#[derive(Deserialize)]
struct Row {
    id: String,
    peer_name: Option<String>,
    ratio_peer: Option<f64>,
}

/// A headline figure.
#[derive(Debug)]
pub struct Figure {
    /// Its description in Markdown.
    pub what: &'static str,
    /// What Heddle is compared with.
    pub peer: String,
    /// How many times better Heddle is.
    pub ratio: f64,
}

/// The headline figures of `results`, the content of `latest.json`. Those whose peer was not measured are left out.
pub fn figures(results: &str) -> Result<Vec<Figure>> {
    let rows: Vec<Row> = serde_json::from_str(results)?;
    let figure = |(id, what)| {
        let row = rows.iter().find(|row| row.id == id)?;
        Some(Figure {
            what,
            peer: row.peer_name.clone()?,
            ratio: row.ratio_peer?,
        })
    };
    Ok(FIGURES.into_iter().filter_map(figure).collect())
}

/// README with these figures.
pub fn insert(readme: &str, results: &str) -> Result<String> {
    let (before, rest) = readme
        .split_once(START)
        .context("README lacks the start of the figures")?;
    let (_, after) = rest
        .split_once(END)
        .context("README lacks the end of the figures")?;
    let mut table = "| figure | compared with | × better |\n|---|---|---|\n".to_owned();
    for Figure { what, peer, ratio } in figures(results)? {
        writeln!(table, "| {what} | {peer} | {ratio:.1} |")?;
    }
    Ok(format!("{before}{START}\n{table}\n{END}{after}"))
}
