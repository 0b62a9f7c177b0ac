//! `heddle flows` and `heddle cluster flows`: the recorded connections, and what is missing from them.

mod table;

use std::collections::HashSet;
use std::hash::Hash;
use std::process::ExitCode;
use std::time::Duration;

use cli_common::options::Flows;
use cli_common::output::{
    Failure, Format, Result, exit_code, is_reader_gone, print_error, wrapped,
};
use diagnosis::client;
use diagnosis::directory::Directory;
use flows::{Coverage, End, Filter, Flow, Listing, Pod};
use itertools::Itertools;
use jiff::SignedDuration;
use node_api::config::Config;
use tokio::time::sleep;

pub use self::table::table_of;
use self::table::time;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A connection is in the history within this time, so `--follow` asks for this much of the past again.
const RECORDING_DELAY: SignedDuration = SignedDuration::from_secs(10);
/// The footer counts further nodes.
const MAX_NAMED_NODES: usize = 5;
/// `route` is that of the daemon for one node or for all.
pub async fn run(options: Flows, config: &Config, route: &str) -> Result {
    let pod = match &options.pod {
        Some(text) => Some(Directory::read(config).await.container_name(text)?),
        None => None,
    };
    let filter = Filter {
        refused: options.refused,
        subject: options.subject,
        namespace: options.namespace.filter(|_| !options.all_namespaces),
        pod,
        port: options.port,
        ..options.period.filter()
    };
    let request = async |filter: &Filter| {
        let path = format!("{route}?{}", filter.to_query());
        client::get_slowly::<Listing>(&config.run_dir, &path).await
    };
    let mut previous = request(&filter).await.map_err(Failure::unavailable)?;
    options.format.print(&previous, |listing, columns| {
        table_of(&listing.flows, columns) + &footer(listing, columns)
    })?;
    if previous.flows.is_empty() && !filter.matches_pod(None) {
        check_names(config, &filter).await;
    }
    if !options.follow {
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
            print_changes(&previous, &current, options.format)?;
            previous = current;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Says if no pod has the names of the filter. Without policies, only the pods of this node are known.
async fn check_names(config: &Config, filter: &Filter) {
    let (is_known, place) =
        match client::get_slowly::<Vec<Pod>>(&config.run_dir, "/policy/pods").await {
            Ok(pods) => (
                pods.iter().any(|pod| filter.matches_pod(Some(pod))),
                "the cluster",
            ),
            Err(_) => {
                let ends = client::get_slowly::<Vec<End>>(&config.run_dir, "/pods/names").await;
                (
                    ends.iter()
                        .flatten()
                        .any(|end| filter.matches_pod(end.pod.as_deref())),
                    "this node",
                )
            }
        };
    if !is_known {
        let names = [
            filter.subject.as_ref().map(ToString::to_string),
            filter.pod.as_ref().map(|name| format!("the name {name:?}")),
            filter
                .namespace
                .as_ref()
                .map(|name| format!("the namespace {name:?}")),
        ];
        print_error(&format!(
            "no pod of {place} matches {}: check the spelling",
            names.iter().flatten().join(" and ")
        ));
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
        table::lines(None, &changes.flows, columns) + &note_lines(&notes, columns)
    })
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
