//! `heddle flows` and `heddle cluster flows`: the recorded connections, and what is missing from
//! them.
//!
//! A *flow* groups the recorded connections with the same client, server, port and verdict; the
//! client and server are its *ends*. A `Listing` holds the flows, the nodes that didn't answer
//! (`missing`), and a `Coverage` for every other node: when it was recording (`since` to `until`),
//! and what it left out.

mod table;

use std::collections::HashSet;
use std::hash::Hash;
use std::process::ExitCode;
use std::time::Duration;

use cli_common::options::{Flows, FlowsTarget};
use cli_common::output::{
    Failure, Format, Result, exit_code, is_reader_gone, print_error, wrapped_line,
};
use diagnosis::directory::Directory;
use flows::{Coverage, End, Filter, Flow, Listing, Pod};
use itertools::Itertools;
use jiff::SignedDuration;
use local_node::client;
use node_api::config::Config;
use tokio::time::sleep;

pub use self::table::table_of;
use self::table::time;
use super::suggestions::LIST_VERBS;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A connection can take this long to appear in the history, so `--follow` overlaps its requests by
/// this much.
const RECORDING_DELAY: SignedDuration = SignedDuration::from_secs(10);
/// If a note concerns more nodes than this, it counts them instead of naming them.
const MAX_NAMED_NODES: usize = 5;

/// Prints the flows that the options select. `route` is the daemon's route for the flows of this
/// node or of all nodes.
pub async fn run(options: Flows, config: &Config, route: &str) -> Result {
    let (subject, pod) = match (options.subject, options.pod) {
        (None, pod) => (None, pod),
        (Some(FlowsTarget::Object(subject)), pod) => (Some(subject), pod),
        (Some(FlowsTarget::Name(word)), pod) if LIST_VERBS.contains(&word.as_str()) => (None, pod),
        (Some(FlowsTarget::Name(name)), None) => (None, Some(name)),
        (Some(FlowsTarget::Name(name)), Some(_)) => {
            return Err(Failure::usage(format!(
                "{name:?} and --pod both select a pod: use one of them"
            )));
        }
    };
    let pod = match &pod {
        Some(text) => Some(Directory::read(config).await.container_name(text)?),
        None => None,
    };
    let filter = Filter {
        refused: options.refused,
        subject,
        namespace: if options.all_namespaces {
            None
        } else {
            options.namespace
        },
        pod,
        port: options.port,
        ..options.period.filter()
    };
    let listing = request(config, route, &filter)
        .await
        .map_err(Failure::unavailable)?;
    options.format.print(&listing, |listing, columns| {
        table_of(&listing.flows, columns) + &footer(listing, columns)
    })?;
    // Only a filter without names matches an end that isn't a pod.
    let selects_pods = !filter.matches_pod(None);
    if listing.flows.is_empty() && selects_pods {
        warn_about_unknown_names(config, &filter).await;
    }
    if options.follow {
        follow(config, route, &filter, listing, options.format).await?;
        return Ok(ExitCode::SUCCESS);
    }
    Ok(exit_code(listing.missing.is_empty()))
}

async fn request(
    config: &Config,
    route: &str,
    filter: &Filter,
) -> std::result::Result<Listing, client::Error> {
    let path = format!("{route}?{}", filter.to_query());
    client::get_slowly(&config.run_dir, &path).await
}

/// Keeps printing the changes since `previous` until the output is closed.
async fn follow(
    config: &Config,
    route: &str,
    filter: &Filter,
    mut previous: Listing,
    format: Format,
) -> Result<()> {
    while !is_reader_gone() {
        sleep(POLL_INTERVAL).await;
        // Start shortly before the previous answers ended, but never before the requested period.
        let oldest_report = previous.nodes.iter().map(|node| node.until).min();
        // A time that is out of range sets no limit.
        let since = oldest_report.and_then(|time| time.checked_sub(RECORDING_DELAY).ok());
        let recent = Filter {
            since: since.max(filter.since),
            ..filter.clone()
        };
        // The daemon doesn't respond while it's restarting. The next request covers the gap.
        let Ok(current) = request(config, route, &recent).await else {
            continue;
        };
        print_changes(&previous, &current, format)?;
        previous = current;
    }
    Ok(())
}

/// Prints a hint if no pod has the names in the filter, since they may be misspelt.
async fn warn_about_unknown_names(config: &Config, filter: &Filter) {
    // This request fails without policies. The daemon then knows only the pods of this node.
    let all_pods = client::get_slowly::<Vec<Pod>>(&config.run_dir, "/policy/pods").await;
    if let Ok(pods) = all_pods {
        if !pods.iter().any(|pod| filter.matches_pod(Some(pod))) {
            print_no_match("the cluster", filter);
        }
        return;
    }
    match client::get_slowly::<Vec<End>>(&config.run_dir, "/pods/names").await {
        Ok(ends) => {
            if !ends
                .iter()
                .any(|end| filter.matches_pod(end.pod.as_deref()))
            {
                print_no_match("this node", filter);
            }
        }
        Err(error) => print_error(&format!(
            "warning: cannot check the names of the pods: {error}"
        )),
    }
}

fn print_no_match(place: &str, filter: &Filter) {
    let mut names = Vec::new();
    if let Some(subject) = &filter.subject {
        names.push(subject.to_string());
    }
    if let Some(name) = &filter.pod {
        names.push(format!("the name {name:?}"));
    }
    if let Some(name) = &filter.namespace {
        names.push(format!("the namespace {name:?}"));
    }
    print_error(&format!(
        "no pod of {place} matches {}: check the spelling",
        names.join(" and ")
    ));
}

/// Prints the flows that have new connections, and new omissions.
fn print_changes(previous: &Listing, current: &Listing, format: Format) -> Result<()> {
    /// A key that identifies a flow, and changes whenever the flow gets a new connection.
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
    let shown_notes = omissions(previous);
    let mut notes = omissions(current);
    notes.retain(|note| !shown_notes.contains(note));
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
    let mut notes = Vec::new();
    // The records are only complete from when the last node started recording.
    if let Some(since) = nodes.iter().map(|node| node.since).max() {
        notes.push(format!(
            "recorded since {} by {}",
            time(since),
            node_names(nodes)
        ));
    }
    let without_history = nodes.iter().filter(|node| !node.history).collect_vec();
    if !without_history.is_empty() {
        let nodes = node_names(without_history);
        notes.push(format!(
            "allowed connections are not recorded by {nodes}: set flow_history = true, on a host with `heddle config set flow_history true`"
        ));
    }
    notes.extend(omissions(listing));
    format!("\n{}", note_lines(&notes, columns))
}

/// A note for each reason why connections are missing from a listing.
fn omissions(listing: &Listing) -> Vec<String> {
    let nodes = &listing.nodes;
    let possible_notes = [
        left_out_note(
            nodes,
            |node| node.suppressed,
            "refused packets above the rate limit of their source",
        ),
        left_out_note(
            nodes,
            |node| node.lost,
            "connections or packets that came faster than they could be recorded",
        ),
        left_out_note(
            nodes,
            |node| node.evicted,
            "old flows, because the history was full",
        ),
        gaps_note(nodes),
    ];
    let mut notes = possible_notes.into_iter().flatten().collect_vec();
    for missing in &listing.missing {
        notes.push(format!("{} is missing: {}", missing.node, missing.cause));
    }
    notes
}

/// Builds the note for one omission counter, with its total and the affected nodes. `None` if the
/// counter is zero everywhere.
fn left_out_note(
    nodes: &[Coverage],
    counter: fn(&Coverage) -> u64,
    description: &str,
) -> Option<String> {
    let affected = nodes.iter().filter(|node| counter(node) > 0).collect_vec();
    if affected.is_empty() {
        return None;
    }
    let sum = nodes.iter().map(counter).fold(0, u64::saturating_add);
    Some(format!(
        "left out by {}: {sum} {description}",
        node_names(affected)
    ))
}

/// The note about the periods in which nodes did not record. `None` if there are none.
fn gaps_note(nodes: &[Coverage]) -> Option<String> {
    let gaps = nodes.iter().flat_map(|node| &node.gaps).collect_vec();
    let last_gap = gaps.iter().max_by_key(|gap| gap.to)?;
    let interrupted = nodes.iter().filter(|node| !node.gaps.is_empty());
    Some(format!(
        "gaps in the records of {}: {}, the last from {}",
        node_names(interrupted),
        gaps.len(),
        time(last_gap.from)
    ))
}

/// The names of the nodes, or their number if there are many.
fn node_names<'a>(nodes: impl IntoIterator<Item = &'a Coverage>) -> String {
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
        .map(|note| wrapped_line(columns, "note ", note))
        .collect()
}
