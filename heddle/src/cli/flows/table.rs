//! Flows as a table. In a terminal it has fewer details, and shortened names if they do not fit.

use std::net::SocketAddr;

use cli_common::output::table;
use flows::{End, Flow};
use itertools::Itertools;
use jiff::{SignedDuration, Timestamp};
use node_api::escape;

const MIN_NAME: usize = 8;
const HEADER: [&str; 8] = [
    "FIRST", "LAST", "COUNT", "VERDICT", "CLIENT", "SERVER", "PORT", "DETAILS",
];

/// A header, and one row for each flow. Times are in UTC.
pub fn table_of(flows: &[Flow], columns: usize) -> String {
    lines(Some(HEADER.map(str::to_owned)), flows, columns)
}

pub fn lines(header: Option<[String; 8]>, flows: &[Flow], columns: usize) -> String {
    let is_wide = columns == usize::MAX;
    let rows = header
        .into_iter()
        .chain(flows.iter().map(|flow| row(flow, is_wide)));
    if is_wide {
        return table(columns, &rows.collect_vec());
    }
    let mut rows = rows.map(|[_, rest @ ..]| rest).collect_vec();
    let [last, count, verdict, client, server, port] = std::array::from_fn(|column| {
        rows.iter()
            .map(|row| row[column].chars().count())
            .max()
            .unwrap_or(0)
    });
    let space = columns.saturating_sub(last + count + verdict + port + 5 * "  ".len());
    for row in &mut rows {
        for (cell, other) in row[3..5].iter_mut().zip([server, client]) {
            shorten(cell, (space - other.min(space.div_ceil(2))).max(MIN_NAME));
        }
    }
    table(columns, &rows)
}

/// The end of a pod's name tells it from the other replicas.
fn shorten(name: &mut String, width: usize) {
    let (length, tail) = (name.chars().count(), (width / 3).min(5));
    if length > width {
        *name = name
            .chars()
            .take(width - tail - 1)
            .chain(['…'])
            .chain(name.chars().skip(length - tail))
            .collect();
    }
}

fn row(flow: &Flow, is_wide: bool) -> [String; 8] {
    let is_recent = Timestamp::now().duration_since(flow.last) < SignedDuration::from_hours(24);
    let service = flow.service.as_ref().map(|service| match &service.name {
        Some(name) => format!("Service {name}:{}", service.port),
        None => format!("through {}", SocketAddr::new(service.address, service.port)),
    });
    let details = [
        Some(flow.reason.to_string()).filter(|reason| !reason.is_empty()),
        flow.unanswered.then(|| "unanswered".into()),
        flow.domain().map(|_| format!("at {}", flow.server.address)),
        flow.dns.as_ref().and_then(|dns| dns.remark()),
        service,
        flow.masqueraded_by
            .as_ref()
            .map(|node| format!("masqueraded by {node}")),
        place(&flow.client)
            .filter(|_| is_wide)
            .map(|place| format!("from {place}")),
        place(&flow.server)
            .filter(|_| is_wide)
            .map(|place| format!("to {place}")),
    ];
    let cells = [
        time(flow.first),
        if is_wide {
            time(flow.last)
        } else {
            flow.last
                .strftime(if is_recent { "%H:%M:%SZ" } else { "%m-%d" })
                .to_string()
        },
        flow.count.to_string(),
        flow.verdict.to_string(),
        flow.client.to_string(),
        flow.domain()
            .map_or_else(|| flow.server.to_string(), ToString::to_string),
        flow.destination(),
        details.iter().flatten().join("; "),
    ];
    cells.map(|cell| escape(&cell).into_owned())
}

/// The workload, address and node of a pod.
fn place(end: &End) -> Option<String> {
    let node = end.node.as_ref().filter(|_| !end.is_node)?;
    let workload = end.pod.as_ref().and_then(|pod| pod.workload.as_ref());
    let workload = workload.map(|workload| format!("{} {} at ", workload.kind, workload.name));
    Some(format!(
        "{}{} on {node}",
        workload.unwrap_or_default(),
        end.address
    ))
}

pub fn time(time: Timestamp) -> String {
    time.strftime("%m-%d %H:%M:%SZ").to_string()
}
