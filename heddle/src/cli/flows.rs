//! `heddle flows` and `heddle cluster flows`: the recorded connections, and what is missing from them.

use std::collections::HashSet;
use std::hash::Hash;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use flows::{Coverage, End, Filter, Flow, Listing};
use heddle::client;
use itertools::Itertools;
use jiff::{SignedDuration, Timestamp};
use model::config::Config;
use model::escape;
use tokio::time::sleep;

use super::output::{Failure, Format, Result, exit_code, is_reader_gone, table, wrapped};
use super::period::Period;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A connection is in the history within this time, so `--follow` asks for this much of the past again.
const RECORDING_DELAY: SignedDuration = SignedDuration::from_secs(10);
/// The footer counts further nodes.
const MAX_NAMED_NODES: usize = 5;
const HEADER: [&str; 8] = [
    "FIRST", "LAST", "COUNT", "VERDICT", "CLIENT", "SERVER", "PORT", "DETAILS",
];

#[derive(Debug, Args)]
pub struct Flows {
    /// Only refused connections
    #[arg(long)]
    refused: bool,
    /// Then show each flow that has new connections, until the command is terminated
    #[arg(short, long, conflicts_with = "until")]
    follow: bool,
    /// Only flows whose client or server is in this namespace
    #[arg(short, long)]
    namespace: Option<String>,
    /// Only flows from or to this pod or container
    #[arg(long, value_name = "[NAMESPACE/]NAME")]
    pod: Option<String>,
    /// Only flows to this port of a server or Service
    #[arg(long)]
    port: Option<u16>,
    #[command(flatten)]
    period: Period,
    #[command(flatten)]
    format: Format,
}

impl Flows {
    /// `route` is that of the daemon for one node or for all.
    pub async fn run(self, config: &Config, route: &str) -> Result {
        let filter = Filter {
            refused: self.refused,
            namespace: self.namespace,
            pod: self.pod,
            port: self.port,
            ..self.period.filter()
        };
        let request = async |filter: &Filter| {
            let path = format!("{route}?{}", filter.to_query());
            client::get_slowly::<Listing>(&config.run_dir, &path).await
        };
        let mut previous = request(&filter).await.map_err(Failure::unavailable)?;
        self.format.print(&previous, |listing, columns| {
            table_of(&listing.flows, columns) + &footer(listing, columns)
        })?;
        if !self.follow {
            return Ok(exit_code(previous.missing.is_empty()));
        }
        while !is_reader_gone() {
            sleep(POLL_INTERVAL).await;
            let reported = previous.nodes.iter().map(|node| node.until).min();
            let since = reported.and_then(|time| time.checked_sub(RECORDING_DELAY).ok());
            let recent = Filter {
                since: since.max(filter.since),
                ..filter.clone()
            };
            // The daemon does not respond while it is restarted.
            if let Ok(current) = request(&recent).await {
                print_changes(&previous, &current, self.format)?;
                previous = current;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Prints the flows that have new connections, and new omissions.
fn print_changes(previous: &Listing, current: &Listing, format: Format) -> Result<()> {
    fn state(flow: &Flow) -> impl Eq + Hash {
        let ends = (flow.client.address, flow.server.address);
        (ends, flow.protocol, flow.port, flow.verdict, flow.last)
    }
    let shown: HashSet<_> = previous.flows.iter().map(state).collect();
    let flows = current
        .flows
        .iter()
        .filter(|flow| !shown.contains(&state(flow)));
    let changes = Listing {
        flows: flows.cloned().collect(),
        nodes: current.nodes.clone(),
        missing: current.missing.clone(),
    };
    let (known, mut notes) = (omissions(previous), omissions(current));
    notes.retain(|note| !known.contains(note));
    if changes.flows.is_empty() && notes.is_empty() {
        return Ok(());
    }
    format.print(&changes, |changes, columns| {
        let rows = changes.flows.iter().map(row).collect_vec();
        table(columns, &rows) + &note_lines(&notes, columns)
    })
}

/// A header, and one row for each flow. Times are in UTC.
pub fn table_of(flows: &[Flow], columns: usize) -> String {
    let rows = [HEADER.map(str::to_owned)]
        .into_iter()
        .chain(flows.iter().map(row));
    table(columns, &rows.collect_vec())
}

fn row(flow: &Flow) -> [String; 8] {
    let service = flow.service.as_ref().map(|service| match &service.name {
        Some(name) => format!("Service {name}:{}", service.port),
        None => format!("through {}", SocketAddr::new(service.address, service.port)),
    });
    let details = [
        Some(flow.reason.to_string()).filter(|reason| !reason.is_empty()),
        service,
        flow.masqueraded_by
            .as_ref()
            .map(|node| format!("masqueraded by {node}")),
        place(&flow.client).map(|place| format!("from {place}")),
        place(&flow.server).map(|place| format!("to {place}")),
    ];
    let cells = [
        time(flow.first),
        time(flow.last),
        flow.count.to_string(),
        flow.verdict.to_string(),
        flow.client.to_string(),
        flow.server.to_string(),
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

fn time(time: Timestamp) -> String {
    time.strftime("%m-%d %H:%M:%SZ").to_string()
}

/// The recorded period, and what is missing from it.
pub fn footer(listing: &Listing, columns: usize) -> String {
    let nodes = &listing.nodes;
    let since = nodes.iter().map(|node| node.since).max();
    let period = since.map(|since| format!("recorded since {} by {}", time(since), names(nodes)));
    let without_history = nodes.iter().filter(|node| !node.history).collect_vec();
    let only_refused = (!without_history.is_empty()).then(|| {
        let nodes = names(without_history);
        format!("allowed connections are not recorded by {nodes}: set flow_history = true")
    });
    let notes = period
        .into_iter()
        .chain(only_refused)
        .chain(omissions(listing));
    format!("\n{}", note_lines(&notes.collect_vec(), columns))
}

fn omissions(listing: &Listing) -> Vec<String> {
    let counted = |count: fn(&Coverage) -> u64, what: &str| {
        let nodes = listing.nodes.iter().filter(|node| count(node) > 0);
        let sum = nodes.clone().map(count).reduce(u64::saturating_add)?;
        Some(format!("left out by {}: {sum} {what}", names(nodes)))
    };
    let counts = [
        counted(
            |node| node.suppressed,
            "refused packets above the rate limit of their source",
        ),
        counted(
            |node| node.lost,
            "connections or packets that came faster than they could be recorded",
        ),
        counted(
            |node| node.evicted,
            "old flows, because the history was full",
        ),
    ];
    let interrupted = listing.nodes.iter().filter(|node| !node.gaps.is_empty());
    let gaps = interrupted.clone().flat_map(|node| &node.gaps);
    let last_gap = gaps.clone().max_by_key(|gap| gap.to).map(|gap| {
        let (nodes, from) = (names(interrupted), time(gap.from));
        format!(
            "gaps in the records of {nodes}: {}, the last from {from}",
            gaps.count()
        )
    });
    let missing = listing.missing.iter();
    let missing = missing.map(|missing| format!("{} is missing: {}", missing.node, missing.cause));
    counts
        .into_iter()
        .flatten()
        .chain(last_gap)
        .chain(missing)
        .collect()
}

fn names<'a>(nodes: impl IntoIterator<Item = &'a Coverage>) -> String {
    let names = nodes.into_iter().map(|node| &*node.node).collect_vec();
    if names.len() > MAX_NAMED_NODES {
        format!("{} nodes", names.len())
    } else {
        names.join(", ")
    }
}

fn note_lines(notes: &[String], columns: usize) -> String {
    notes
        .iter()
        .map(|note| wrapped(columns, "note ", note) + "\n")
        .collect()
}
