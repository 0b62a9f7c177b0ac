//! The limits that the project has set for some costs, mostly as a ratio to the cost of a peer in
//! the same run.
use lab::report::Table;

use crate::packet::turns::Work;
use crate::release::RELEASE;
use crate::row::Row;

const HEADER: [&str; 5] = [
    "goal",
    "compared with",
    "Heddle's cost ÷ that",
    "at most",
    "met",
];

/// The ids of rows, each with the highest ratio that meets the goal.
const LIMITS: [(&str, f64); 28] = [
    ("packet.vxlan.v4.chart.trip", 0.58),
    ("packet.direct.v4.chart.trip", 0.72),
    ("packet.near.v4.chart.trip", 0.85),
    ("docker.near.isolated.trip", 1.08),
    ("packet.near.v4.plain.connect", 1.16),
    ("packet.direct.v4.plain.connect", 1.19),
    ("packet.near.v4.slow.connect", 1.07),
    ("packet.direct.v4.slow.connect", 1.07),
    ("packet.direct.v4.isolated.connect", 1.30),
    ("packet.vxlan.v4.isolated.connect", 1.03),
    ("packet.direct.v6.isolated.connect", 1.38),
    ("encryption.v4.init.trip", 0.98),
    ("encryption.near.v4.init.trip", 0.85),
    ("encryption.outside.v4.init.trip", 0.90),
    ("encryption.v4.init.megabyte", 1.02),
    ("encryption.v4.init.connect", 1.0),
    ("egress.pod.connect", 1.03),
    ("egress.host.connect", 1.03),
    ("docker.near.name.connect", 1.03),
    ("docker.near.name.trip", 1.03),
    ("docker.near.name.megabyte", 1.03),
    ("docker.far.name.connect", 1.03),
    ("docker.far.name.trip", 1.03),
    ("docker.far.name.megabyte", 1.03),
    ("docker_crowd.start", 1.5),
    ("docker_run.port.cpu", 1.25),
    ("parallel.burst.cpu", 2.0),
    ("provision.unchanged", 1.5),
];
/// The ids of paths, each with the highest ratio that meets the goal for all of [`SPARSE_WORKS`].
const SPARSE_LIMITS: [(&str, f64); 4] = [
    ("docker.far.isolated", 0.72),
    ("docker.near.isolated", 1.10),
    ("packet.near.v4.chart", 1.25),
    ("packet.direct.v4.chart", 1.22),
];
/// The works in which no connection becomes busy.
const SPARSE_WORKS: [Work; 4] = [
    Work::Connection,
    Work::RareConnection,
    Work::IdleRoundTrip,
    Work::Query,
];
const BUSY_WORKS: [Work; 2] = [Work::RoundTrip, Work::Megabyte];
/// The beginnings of the ids of the workloads. No workload may cost more than with any of its
/// peers.
const WORKLOADS: [&str; 2] = ["workloads.", "virtio."];
/// The ids of rows, each with the highest figure that meets the goal, in the unit of the row.
const ABSOLUTE_LIMITS: [(&str, f64); 1] = [("egress.failover", 3000.0)];
/// The highest ratio to the previous release, for [`SINGLE_ADDS`].
const REGRESSION_LIMIT: f64 = 1.02;
const SINGLE_ADDS: [&str; 4] = ["pod.add.v4", "pod.add.dual", "pod.add.masq", "chain.add"];
/// The highest allowed ratio between this build's result and the previous release's, for
/// [`OTHER_CALLS`], whose times vary more, encrypted traffic between pods, and the [`BUSY_WORKS`]
/// of `packet`.
const WIDER_REGRESSION_LIMIT: f64 = 1.03;
const OTHER_CALLS: [&str; 6] = [
    "pod.del.v4",
    "pod.del.dual",
    "pod.del.masq",
    "chain.del",
    "chain.add.16",
    "chain.del.16",
];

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
    let (compared_with, ratio, limit) = match lookup(&ABSOLUTE_LIMITS, &row.id) {
        Some(most) => (format!("{most} {}", row.unit), row.ours / most, 1.0),
        None => {
            let (compared_with, ratio) = comparison(row)?;
            (compared_with.to_owned(), ratio, highest_ratio(row)?)
        }
    };
    // The limits have two decimals.
    let is_met = ratio < limit + 0.005;
    let verdict = if is_met { "yes" } else { "no" };
    Some([
        format!("{} ({})", row.what, row.unit),
        compared_with,
        format!("{ratio:.3}"),
        format!("{limit:.2}"),
        verdict.to_owned(),
    ])
}

/// What a row is compared with, and Heddle's cost divided by that.
fn comparison(row: &Row) -> Option<(&str, f64)> {
    match &row.peer_name {
        Some(peer) => Some((peer, row.ratio_peer?.recip())),
        None => Some(("its floor", row.ratio_floor?)),
    }
}

fn highest_ratio(row: &Row) -> Option<f64> {
    let id = row.id.as_str();
    if row.peer_name.as_deref() == Some(RELEASE) {
        let is_encrypted = id.starts_with("encryption.") && !id.starts_with("encryption.outside");
        let is_busy = id.starts_with("packet.") && path_of(id, &BUSY_WORKS).is_some();
        if is_encrypted || is_busy || OTHER_CALLS.contains(&id) {
            return Some(WIDER_REGRESSION_LIMIT);
        }
        return SINGLE_ADDS.contains(&id).then_some(REGRESSION_LIMIT);
    }
    if WORKLOADS.iter().any(|prefix| id.starts_with(prefix)) {
        return Some(1.0);
    }
    lookup(&LIMITS, id).or_else(|| lookup(&SPARSE_LIMITS, path_of(id, &SPARSE_WORKS)?))
}

/// A row's id without its work; `None` unless the row measures one of `works`.
fn path_of<'a>(id: &'a str, works: &[Work]) -> Option<&'a str> {
    let (path, measured) = id.rsplit_once('.')?;
    let is_listed = works.iter().any(|work| work.names().0 == measured);
    is_listed.then_some(path)
}

fn lookup(limits: &[(&str, f64)], id: &str) -> Option<f64> {
    let found = limits.iter().find(|(limited, _)| *limited == id);
    found.map(|(_, limit)| *limit)
}
