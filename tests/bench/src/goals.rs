//! The limits that the project has set for some costs, as a ratio to the cost of a peer in the same
//! run.
use lab::report::Table;

use crate::row::Row;

const HEADER: [&str; 5] = [
    "goal",
    "compared with",
    "Heddle's cost ÷ that",
    "at most",
    "met",
];

/// The ids of rows, each with the highest ratio that meets the goal.
const LIMITS: [(&str, f64); 15] = [
    ("packet.vxlan.v4.chart.trip", 0.58),
    ("packet.direct.v4.chart.trip", 0.72),
    ("packet.near.v4.chart.trip", 0.85),
    ("packet.vxlan.v4.chart.connect", 1.0),
    ("packet.near.v4.chart.connect", 1.28),
    ("packet.direct.v4.chart.connect", 1.22),
    ("packet.near.v4.plain.connect", 1.16),
    ("packet.direct.v4.plain.connect", 1.19),
    ("packet.near.v4.slow.connect", 1.07),
    ("packet.direct.v4.slow.connect", 1.07),
    ("encryption.v4.plain.connect", 1.13),
    ("encryption.v4.plain.trip", 1.11),
    ("egress.pod.connect", 1.03),
    ("egress.host.connect", 1.03),
    ("docker_crowd.start", 1.5),
];
/// The beginnings of the ids of the workloads. No workload may cost more than with any of its
/// peers.
const WORKLOADS: [&str; 2] = ["workloads.", "virtio."];

/// Prints the goals that these rows measure, if there are any.
pub fn print(rows: &[Row]) {
    let goals: Vec<_> = rows.iter().filter_map(cells).collect();
    if goals.is_empty() {
        return;
    }
    let mut table = Table::new(&HEADER);
    for goal in goals {
        table.row(goal);
    }
    println!("{table}");
}

/// The cells for a row, in the order of [`HEADER`]; `None` if the row has no goal.
fn cells(row: &Row) -> Option<[String; 5]> {
    let limit = limit(&row.id)?;
    let (compared_with, ratio) = match &row.peer_name {
        Some(peer) => (peer.as_str(), row.ratio_peer?.recip()),
        None => ("its floor", row.ratio_floor?),
    };
    // The limits have two decimals.
    let is_met = ratio < limit + 0.005;
    let verdict = if is_met { "yes" } else { "no" };
    Some([
        format!("{} ({})", row.what, row.unit),
        compared_with.to_owned(),
        format!("{ratio:.3}"),
        format!("{limit:.2}"),
        verdict.to_owned(),
    ])
}

fn limit(id: &str) -> Option<f64> {
    if WORKLOADS.iter().any(|prefix| id.starts_with(prefix)) {
        return Some(1.0);
    }
    let found = LIMITS.into_iter().find(|(limited, _)| *limited == id);
    found.map(|(_, limit)| limit)
}
