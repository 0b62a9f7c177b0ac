//! `static` membership: a file lists all nodes, and is read again when it changes.

mod entries;
mod mistakes;

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_util::ticks;
use cni::files::{self, Limit};
use itertools::{EitherOrBoth, Itertools};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use node_api::config::{Config, shorten};
use node_api::host::access;
use node_api::view::{validate_node, validate_pod_cidr};
use node_api::{KnownAddresses, Node, Problem};
use tokio::sync::Notify;

use self::entries::{Entries, invalid};
use super::own_record;
use super::source::{Inputs, Membership, publish_problem};

/// How often the file's metadata are compared, in case inotify is not available.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(inputs: Inputs) -> Result<(), Problem> {
    let Inputs { config, out, .. } = inputs;
    let changes = watch_directory(&config.nodes_file);
    let mut poll = ticks::every(POLL_INTERVAL);
    let mut last_version = None;
    loop {
        let version = file_version(&config.nodes_file);
        if version.is_none() || version != last_version {
            last_version = version;
            let path = &config.nodes_file;
            match read(path).and_then(|text| parse(&text, path, &config)) {
                // A file is empty while it is written in place, and remains so on a full disk.
                Ok(new)
                    if new.nodes.is_empty()
                        && !new.may_assign_addresses
                        && out.borrow().is_known =>
                {
                    let problem = invalid(path, "it contains no node");
                    publish_problem(&out, problem.with_remedy("restore it"));
                }
                Ok(mut membership) => {
                    reuse_unchanged(&mut membership.nodes, &out.borrow().nodes);
                    out.send_replace(membership);
                }
                // Keep the nodes that were read before: a syntax error must not disconnect them.
                Err(problem) => publish_problem(&out, problem),
            }
        }
        tokio::select! {
            _ = poll.tick() => {}
            () = changes.notified() => {}
        }
    }
}

/// Inode, size and change time of the file, which also follows its owner and mode; `None` if it does not exist.
fn file_version(path: &Path) -> Option<(u64, u64, i64, i64)> {
    let meta = fs::metadata(path).ok()?;
    Some((meta.ino(), meta.len(), meta.ctime(), meta.ctime_nsec()))
}

/// Notifies about files that were written or renamed in the file's directory, if inotify is available.
fn watch_directory(file: &Path) -> Arc<Notify> {
    let changes = Arc::new(Notify::new());
    let inotify = Inotify::init(InitFlags::IN_CLOEXEC);
    let complete_files = AddWatchFlags::IN_CLOSE_WRITE | AddWatchFlags::IN_MOVED_TO;
    let notify = Arc::clone(&changes);
    if let (Ok(inotify), Some(directory)) = (inotify, file.parent())
        && inotify.add_watch(directory, complete_files).is_ok()
    {
        // If the thread cannot be started, polling remains.
        let _ = base::spawn_thread("nodes-file", move || {
            while inotify.read_events().is_ok() {
                notify.notify_one();
            }
        });
    }
    changes
}

/// Replaces unchanged nodes by the previous allocation, which later comparisons recognise by its address.
fn reuse_unchanged(nodes: &mut [Arc<Node>], previous: &[Arc<Node>]) {
    let pairs = nodes
        .iter_mut()
        .merge_join_by(previous, |a, b| a.name.cmp(&b.name));
    for (node, previous) in pairs.filter_map(EitherOrBoth::both) {
        if node == previous {
            *node = Arc::clone(previous);
        }
    }
}

fn read(path: &Path) -> Result<String, Problem> {
    access::check_readable("\"nodes_file\"", path)?;
    files::read_text_up_to(path, Limit::Nodes)
        .map_err(|error| invalid(path, format!("cannot read it: {error}")))
}

/// Checks the file for `heddle config check`: also the entries of other nodes, which the daemon would only exclude.
///
/// # Errors
/// The first mistake.
pub fn check(config: &Config) -> Result<(), Problem> {
    let path = &config.nodes_file;
    let entries = entries::parse(&read(path)?, path)?;
    mistakes::check(&entries.nodes, path, &config.cluster_cidrs).map_err(shorten)?;
    let mut problems = membership(entries, path, config)?.problems.into_iter();
    problems.next().map_or(Ok(()), Err)
}

/// Parses the content of the file.
pub(crate) fn parse(text: &str, path: &Path, config: &Config) -> Result<Membership, Problem> {
    membership(entries::parse(text, path)?, path, config)
}

fn membership(entries: Entries, path: &Path, config: &Config) -> Result<Membership, Problem> {
    let Entries { nodes, keys } = entries;
    let own_name = &config.node_name;
    let (own, mut nodes): (Vec<_>, Vec<_>) =
        nodes.into_iter().partition(|node| &node.name == own_name);
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    let own_cidrs = own.first().map_or(&[][..], |node| &node.pod_cidrs);
    let own_cidrs = own_cidrs
        .iter()
        .map(|cidr| validate_pod_cidr(*cidr, &config.cluster_cidrs))
        .collect::<Result<_, _>>()
        .map_err(|error| invalid(path, format!("{own_name}: {error}")))?;
    let problems = match &own[..] {
        [own] => validate_node(Arc::clone(own), &config.cluster_cidrs)
            .err()
            .map(|reason| {
                own_record::rejection(
                    format!("\"nodes_file\": {}: {own_name}", path.display()),
                    &reason,
                )
            })
            .into_iter()
            .collect(),
        [] => vec![
            invalid(path, format!("it does not contain this node, {own_name}"))
                .with_remedy("add it with its pod CIDRs, or set \"node_name\" to its name there"),
        ],
        _ => vec![
            invalid(path, format!("it contains {own_name} more than once"))
                .with_remedy("give each node its own name"),
        ],
    };
    let endpoints = own.first().map(|node| node.endpoints.clone());
    let mut membership = Membership {
        known_addresses: KnownAddresses::new(endpoints.unwrap_or_default()),
        is_known: true,
        is_settled: true,
        may_assign_addresses: own.len() == 1,
        own_cidrs,
        nodes,
        keys: Arc::new(keys),
        problems,
        ..Membership::default()
    };
    own_record::remove_cidrs_without_range(config, &mut membership);
    Ok(membership)
}
