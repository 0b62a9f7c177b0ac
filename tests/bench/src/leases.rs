//! ADD on a node with many leases.
use lab::{Result, conf};
use serde_json::json;

use crate::comparison::Comparison;
use crate::progress;
use crate::row::{Findings, Line, Plot, Row};
use crate::side::{Side, SideNode};
use crate::times::MEDIAN;

/// The number of leases and of rounds. The reference plugin reads all leases in each call.
const STEPS: [(u32, usize); 5] = [(0, 50), (10, 50), (1_000, 40), (10_000, 15), (100_000, 2)];

pub fn run(sides: &[Side]) -> Result<Findings> {
    let conf = conf::bridge(json!({
        "cniVersion": "1.0.0", "isDefaultGateway": true,
        "ipam": {"type": "host-local", "ranges": [[{"subnet": "10.64.0.0/10", "rangeStart": "10.88.0.2"}]]},
    }));
    let (mut findings, mut lines) = (Findings::default(), Vec::new());
    for (leases, rounds) in STEPS {
        progress(&format!("leases: {leases}"));
        let side_nodes: Vec<SideNode> =
            sides.iter().map(Side::on_new_node).collect::<Result<_>>()?;
        let mut comparison = Comparison::default();
        for side_node in &side_nodes {
            side_node.plugins.node().pod("pod")?;
            lab::leases::fill(side_node.plugins.node(), leases)?;
            comparison.add(side_node, |side_node, samples| {
                samples.push("ADD", side_node.side.timed("ADD", &conf, "pod")?);
                side_node.side.timed("DEL", &conf, "pod").map(drop)
            });
        }
        comparison.warm_up()?;
        comparison.run(rounds)?;
        let what = format!("ADD beside {leases} leases");
        findings.rows.extend(comparison.rows(
            &format!("leases.add.{leases}"),
            &what,
            "ADD",
            MEDIAN,
        ));
        comparison.points(&mut lines, "ADD", f64::from(leases.max(1)));
    }
    let what = "ADD at 10,000 leases ÷ ADD at 10";
    findings
        .rows
        .extend(growth("leases.growth", what, &lines, 10.0, 10_000.0));
    findings.plots.push(Plot {
        file: "leases",
        title: "ADD beside leases of other pods",
        x: "leases on the node (0 is drawn at 1)",
        y: "ADD, median (ms)",
        lines,
    });
    Ok(findings)
}

/// The ratio of the values at `most` and at `least` for each side.
pub fn growth(id: &str, what: &str, lines: &[Line], least: f64, most: f64) -> Vec<Row> {
    let at = |line: &Line, x: f64| {
        let mut points = line.points.iter();
        points.find(|point| point.0 == x).map(|point| point.1)
    };
    let grown = lines
        .iter()
        .filter_map(|line| Some((line.name.as_str(), at(line, most)? / at(line, least)?)));
    let (floor, mut others): (Vec<_>, Vec<_>) = grown.partition(|(name, _)| *name == "floor");
    if others.is_empty() {
        return Vec::new();
    }
    let (_, ours) = others.remove(0);
    let mut row = Row::new(id, what, "×", ours);
    if let Some((_, floor)) = floor.first() {
        row = row.floor(*floor);
    }
    row.beside(others.into_iter())
}
