//! The headline figures in README, which `make bench` takes from its results.
use std::fmt::Write;

use anyhow::Context;
use serde::Deserialize;

use crate::Result;

const START: &str = "<!-- written by make bench -->\n";
const END: &str = "<!-- end of figures -->\n";

/// The ids of rows in the results, with their descriptions in README.
const FIGURES: [(&str, &str); 4] = [
    ("pod.add.v4", "time of ADD with `bridge` and `host-local`"),
    ("pod.del.v4", "time until their DEL returns"),
    ("packet.fast_path.tcp.p50", "TCP round trip through VXLAN"),
    ("packet.direct.tcp.p50", "TCP round trip on a direct route"),
];

#[derive(Deserialize)]
struct Row {
    id: String,
    peer_name: Option<String>,
    ratio_peer: Option<f64>,
}

/// README with the figures of `results`, the content of `latest.json`. Those whose peer was not measured are left out.
pub fn insert(readme: &str, results: &str) -> Result<String> {
    let (before, rest) = readme
        .split_once(START)
        .context("README lacks the start of the figures")?;
    let (_, after) = rest
        .split_once(END)
        .context("README lacks the end of the figures")?;
    let rows: Vec<Row> = serde_json::from_str(results)?;
    let mut table = "| figure | compared with | × better |\n|---|---|---|\n".to_owned();
    for (id, what) in FIGURES {
        let row = rows.iter().find(|row| row.id == id);
        if let Some((peer, ratio)) = row.and_then(|row| row.peer_name.as_ref().zip(row.ratio_peer))
        {
            writeln!(table, "| {what} | {peer} | {ratio:.1} |")?;
        }
    }
    Ok(format!("{before}{START}\n{table}\n{END}{after}"))
}
