//! The first page of the results: answers to the questions of a user, on about one screen.
use crate::output::{figure, markdown};
use crate::packet::turns::Work;
use crate::results::{Results, StoredRow};
use crate::row::{KILO_INSTRUCTIONS, Row};

const INTRODUCTION: &str = "# Benchmarks

`make bench` writes this page. The nodes are virtual and share one machine, so compare the two sides of a row rather than
absolute times. [The details](details.md) have all figures, commits and machines, and [performance.md](../performance.md) describes the method.

The figures for packets are CPU time. \"Reference\" means the CNI project's plugins. The \"k3s-like stack\" is flannel with kube-proxy and
[hand-made policy rules](../performance.md#k3s). Its rows compare each side's defaults: Heddle's direct routes with its VXLAN.
";
const ABOUT_TRAFFIC: &str = "## Where is Heddle behind?

This table divides Heddle's CPU time by the peer's, for each [kind of traffic](../performance.md#packets). Gaps over 5 % are bold.
";
const ABOUT_GAPS: &str = "The next table shows each section's largest gap to another program, if it exceeds 5 %. The
[complete list](details.md) also has the smaller gaps, and the 99th percentiles, which vary between runs.
";
const NOT_MEASURED: &str = "not measured";

/// Each question with its answers: the id of a row, and a description.
const QUESTIONS: [(&str, &[(&str, &str)]); 7] = [
    (
        "How fast does a pod start?",
        &[
            ("pod.add.v4", "attach it with `bridge` and `host-local`"),
            ("chain.add", "attach it with all chained plugins"),
        ],
    ),
    (
        "What do packets in an isolated Docker network cost?",
        &[
            ("docker.far.isolated.trip", "two hosts: busy round trip"),
            ("docker.far.isolated.rare", "two hosts: rare connection"),
            ("docker.near.isolated.rare", "one host: rare connection"),
        ],
    ),
    (
        "What does a Service with a NetworkPolicy cost?",
        &[
            ("k3s.far.direct.trip", "two nodes: busy round trip"),
            ("k3s.far.direct.connect", "two nodes: short connection"),
            ("k3s.near.direct.trip", "one node: busy round trip"),
            ("k3s.near.direct.connect", "one node: short connection"),
        ],
    ),
    (
        "What do packets between nodes cost?",
        &[
            ("packet.vxlan.v4.chart.trip", "VXLAN: busy round trip"),
            (
                "packet.vxlan.segmented.v4.chart.megabyte",
                "VXLAN: a megabyte of a stream",
            ),
            ("encryption.v4.init.trip", "encrypted: busy round trip"),
            ("encryption.v4.init.connect", "encrypted: short connection"),
        ],
    ),
    (
        "How fast are Heddle's own Services?",
        &[
            ("workloads.http", "CPU time of an HTTP request"),
            (
                "services.10000.change",
                "apply a change among 10,000 Services",
            ),
        ],
    ),
    (
        "How much memory does the daemon need?",
        &[
            ("served.memory.10", "with 10 peers"),
            ("services.1000.memory", "with 1,000 Services"),
        ],
    ),
    (
        "What does an idle node cost?",
        &[
            ("served.idle.cpu.1000", "CPU usage with 1,000 peers"),
            ("idle_3.bytes", "traffic sent in a cluster of 3 nodes"),
            ("idle_nat.host.bytes", "traffic sent behind NAT"),
        ],
    ),
];

/// The columns of the table of traffic: the beginning of the rows' ids, and a heading.
const PATHS: [(&str, &str); 5] = [
    ("docker.far.isolated", "two hosts ÷ Swarm"),
    ("docker.near.isolated", "one host ÷ Docker bridge"),
    ("packet.near.v4.chart", "chart, one node ÷ flannel"),
    ("packet.direct.v4.chart", "chart, direct ÷ flannel"),
    ("packet.vxlan.v4.chart", "chart, VXLAN ÷ flannel"),
];

/// The beginnings of the names of the peers that a user could run instead of Heddle. Other peers
/// are earlier releases, Heddle with other settings, or kernel objects made by hand.
const OTHER_PROGRAMS: [&str; 7] = [
    "reference",
    "flannel",
    "kube-",
    "k3s",
    "Docker",
    "Swarm",
    "aardvark",
];
/// With a lower ratio, Heddle costs over 5 % more than the peer.
const NOTABLE_GAP: f64 = 1.0 / 1.05;

pub fn page(results: &Results) -> String {
    let answers = markdown(
        &["question", "figure", "Heddle", "compared with"],
        answers(results),
    );
    let gaps = largest_gaps(results).map(|stored| {
        let row = &stored.row;
        [row.what.clone(), with_unit(row.ours, &row.unit), peer(row)]
    });
    let gaps = markdown(&["figure", "Heddle", "compared with"], gaps);
    let traffic = traffic(results);
    [
        INTRODUCTION,
        &answers,
        ABOUT_TRAFFIC,
        &traffic,
        ABOUT_GAPS,
        &gaps,
    ]
    .join("\n")
}

fn answers(results: &Results) -> Vec<[String; 4]> {
    let mut lines = Vec::new();
    for (question, answers) in QUESTIONS {
        for (position, &(id, what)) in answers.iter().enumerate() {
            let question = if position == 0 {
                format!("**{question}**")
            } else {
                String::new()
            };
            let what = what.to_owned();
            lines.push(match find(results, id) {
                Some(StoredRow { row, .. }) => {
                    [question, what, with_unit(row.ours, &row.unit), peer(row)]
                }
                None => [question, what, NOT_MEASURED.to_owned(), String::new()],
            });
        }
    }
    lines
}

/// A table with a line for each work, and a column for each of [`PATHS`].
fn traffic(results: &Results) -> String {
    let headings = PATHS.map(|(_, heading)| heading);
    let lines = Work::ALL.map(|work| {
        let (id, title) = work.names();
        let ratios = PATHS.map(|(path, _)| cost_ratio(results, &format!("{path}.{id}")));
        [&[title.to_owned()][..], &ratios].concat()
    });
    markdown(&[&["traffic"][..], &headings].concat(), lines)
}

/// Heddle's cost divided by the peer's, in bold if the gap is notable.
fn cost_ratio(results: &Results, id: &str) -> String {
    match find(results, id).and_then(|stored| stored.row.ratio_peer) {
        Some(ratio) if ratio < NOTABLE_GAP => format!("**{:.2}**", ratio.recip()),
        Some(ratio) => format!("{:.2}", ratio.recip()),
        None => NOT_MEASURED.to_owned(),
    }
}

/// The row with this id. Of two releases of the reference plugins, the later one is the peer.
fn find<'a>(results: &'a Results, id: &str) -> Option<&'a StoredRow> {
    let beside_later_reference = format!("{id}/reference");
    let mut rows = results.rows.iter();
    rows.rfind(|stored| stored.row.id == id || stored.row.id.starts_with(&beside_later_reference))
}

/// For each section with a notable gap, the row in which Heddle is furthest behind another program.
fn largest_gaps(results: &Results) -> impl Iterator<Item = &StoredRow> {
    let sections = results
        .rows
        .chunk_by(|one, next| one.section == next.section);
    sections.filter_map(|rows| {
        let gaps = rows
            .iter()
            .filter_map(|stored| Some((notable_gap(&stored.row)?, stored)));
        let (_, largest) = gaps.min_by(|one, other| one.0.total_cmp(&other.0))?;
        Some(largest)
    })
}

/// The ratio of a row, if the row belongs to the summary's list of gaps.
fn notable_gap(row: &Row) -> Option<f64> {
    let peer = row.peer_name.as_ref()?;
    if !is_other_program(peer) || row.id.contains("p99") || row.id.contains(".control.") {
        return None;
    }
    row.ratio_peer.filter(|ratio| *ratio < NOTABLE_GAP)
}

fn is_other_program(peer: &str) -> bool {
    OTHER_PROGRAMS.iter().any(|name| peer.starts_with(name))
}

/// The peer's figure and name.
fn peer(row: &Row) -> String {
    match (row.peer, &row.peer_name) {
        (_, Some(name)) if !is_other_program(name) => String::new(),
        (Some(value), Some(name)) => format!("{}, {name}", with_unit(value, &row.unit)),
        _ => NOT_MEASURED.to_owned(),
    }
}

/// Large values get a larger unit.
fn with_unit(value: f64, unit: &str) -> String {
    match unit {
        "µs" if value >= 1e3 => format!("{} ms", figure(value / 1e3)),
        KILO_INSTRUCTIONS if value >= 1e3 => {
            format!("{} million instructions", figure(value / 1e3))
        }
        KILO_INSTRUCTIONS => format!("{} thousand instructions", figure(value)),
        "count" => figure(value),
        _ => format!("{} {unit}", figure(value)),
    }
}
