//! Renders flows as a table. For a terminal, the table has fewer details, and names are shortened
//! if they do not fit.

use std::net::SocketAddr;

use cli_common::output::{UNLIMITED_COLUMNS, column_widths, table};
use flows::{End, Flow};
use itertools::Itertools;
use jiff::{SignedDuration, Timestamp};
use node_api::escape;

/// Names are never shortened below this many characters.
const MIN_NAME: usize = 8;
/// A shortened name keeps at most this many trailing characters.
const MAX_NAME_TAIL: usize = 5;
/// The spaces between the six columns from LAST to PORT.
const GAPS_WIDTH: usize = 5 * "  ".len();
const HEADER: [&str; 8] = [
    "FIRST", "LAST", "COUNT", "VERDICT", "CLIENT", "SERVER", "PORT", "DETAILS",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Layout {
    /// All details: for `-o wide`, pipes and files.
    Wide,
    /// What fits a terminal.
    Terminal,
}

/// A header, and one row for each flow. Times are in UTC.
pub fn table_of(flows: &[Flow], columns: usize) -> String {
    lines(Some(HEADER.map(str::to_owned)), flows, columns)
}

/// Renders the table, optionally with a header. The FIRST column is omitted on a terminal.
pub fn lines(header: Option<[String; 8]>, flows: &[Flow], columns: usize) -> String {
    let layout = if columns == UNLIMITED_COLUMNS {
        Layout::Wide
    } else {
        Layout::Terminal
    };
    let rows = header
        .into_iter()
        .chain(flows.iter().map(|flow| row(flow, layout)));
    if layout == Layout::Wide {
        return table(columns, &rows.collect_vec());
    }
    let mut rows = rows.map(|[_first, rest @ ..]| rest).collect_vec();
    let [
        last,
        count,
        verdict,
        client_width,
        server_width,
        port,
        _details,
    ] = column_widths(&rows);
    // Client and server share the space left by the other columns; DETAILS can wrap to the next
    // line. Each gets half, plus whatever the other doesn't need.
    let space = columns.saturating_sub(last + count + verdict + port + GAPS_WIDTH);
    let half = space.div_ceil(2);
    let max_client = (space - server_width.min(half)).max(MIN_NAME);
    let max_server = (space - client_width.min(half)).max(MIN_NAME);
    for [_last, _count, _verdict, client, server, ..] in &mut rows {
        shorten(client, max_client);
        shorten(server, max_server);
    }
    table(columns, &rows)
}

/// Shortens a name to `width` by eliding its middle. The end is kept because it distinguishes a pod
/// from the other replicas.
fn shorten(name: &mut String, width: usize) {
    let length = name.chars().count();
    if length <= width {
        return;
    }
    let tail_length = (width / 3).min(MAX_NAME_TAIL);
    let head: String = name.chars().take(width - tail_length - 1).collect();
    let tail: String = name.chars().skip(length - tail_length).collect();
    *name = format!("{head}…{tail}");
}

/// The cells of a flow, in the order of [`HEADER`].
fn row(flow: &Flow, layout: Layout) -> [String; 8] {
    let last = match layout {
        Layout::Wide => time(flow.last),
        Layout::Terminal => short_time(flow.last),
    };
    let server = match flow.domain() {
        Some(domain) => domain.to_string(),
        None => flow.server.to_string(),
    };
    let cells = [
        time(flow.first),
        last,
        flow.count.to_string(),
        flow.verdict.to_string(),
        flow.client.to_string(),
        server,
        flow.destination(),
        details(flow, layout).join("; "),
    ];
    cells.map(|cell| escape(&cell).into_owned())
}

/// The parts of the DETAILS column.
fn details(flow: &Flow, layout: Layout) -> Vec<String> {
    let mut details = Vec::new();
    let reason = flow.reason.to_string();
    if !reason.is_empty() {
        details.push(reason);
    }
    if flow.unanswered {
        details.push("unanswered".to_owned());
    }
    // The SERVER column shows the domain name, so put the address here.
    if flow.domain().is_some() {
        details.push(format!("at {}", flow.server.address));
    }
    if let Some(remark) = flow.dns.as_ref().and_then(|dns| dns.remark()) {
        details.push(remark);
    }
    if let Some(service) = &flow.service {
        details.push(match &service.name {
            Some(name) => format!("Service {name}:{}", service.port),
            None => format!("through {}", SocketAddr::new(service.address, service.port)),
        });
    }
    if let Some(node) = &flow.masqueraded_by {
        details.push(format!("masqueraded by {node}"));
    }
    if layout == Layout::Wide {
        if let Some(place) = place(&flow.client) {
            details.push(format!("from {place}"));
        }
        if let Some(place) = place(&flow.server) {
            details.push(format!("to {place}"));
        }
    }
    details
}

/// The workload, address and node of a pod. `None` for a node, and for an end whose node is
/// unknown.
fn place(end: &End) -> Option<String> {
    if end.is_node {
        return None;
    }
    let node = end.node.as_ref()?;
    let address = end.address;
    Some(
        match end.pod.as_ref().and_then(|pod| pod.workload.as_ref()) {
            Some(workload) => format!("{} {} at {address} on {node}", workload.kind, workload.name),
            None => format!("{address} on {node}"),
        },
    )
}

/// The time of day if it is within the last 24 hours, and otherwise the date.
fn short_time(time: Timestamp) -> String {
    let is_recent = Timestamp::now().duration_since(time) < SignedDuration::from_hours(24);
    let pattern = if is_recent { "%H:%M:%SZ" } else { "%m-%d" };
    time.strftime(pattern).to_string()
}

pub fn time(time: Timestamp) -> String {
    time.strftime("%m-%d %H:%M:%SZ").to_string()
}
