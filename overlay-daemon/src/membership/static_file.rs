//! `static` membership: a file lists all nodes, and is read again when it changes.

mod entries;
mod mistakes;

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_util::ticks;
use futures_util::stream::{self, BoxStream, StreamExt};
use inotify::{EventOwned, Inotify, WatchMask};
use itertools::{EitherOrBoth, Itertools};
use node_api::config::{Config, shorten};
use node_api::host::{access, nodes_file};
use node_api::view::{validate_node, validate_pod_cidr};
use node_api::{KnownAddresses, Node, Problem};
use tokio::sync::watch;
use tracing::debug;

use self::entries::{Entries, invalid};
use super::own_record;
use super::source::{Membership, SourceInputs, publish_problem};
use crate::system::file_version::FileVersion;

/// How often to poll the file's metadata, in case inotify is unavailable or the directory is
/// created or replaced later.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the source: reads the file at the start and after each change.
pub(super) async fn run(inputs: SourceInputs) -> Result<(), Problem> {
    let SourceInputs { config, out, .. } = inputs;
    let mut changes = watch_directory(&config.nodes_file).unwrap_or_else(|error| {
        debug!(%error, "cannot watch the directory of \"nodes_file\"; the file is polled");
        stream::empty().boxed()
    });
    let mut poll = ticks::every(POLL_INTERVAL);
    let mut last_version = None;
    loop {
        // If `stat` fails, read the file anyway so that the error gets reported.
        let version = fs::metadata(&config.nodes_file).ok().map(FileVersion::from);
        if version.is_none() || version != last_version {
            last_version = version;
            reload(&config, &out);
        }
        tokio::select! {
            _ = poll.tick() => {}
            Some(Ok(_)) = changes.next() => {}
        }
    }
}

/// Reads the file and publishes its nodes. If it is invalid or empty, this publishes a problem and
/// keeps the nodes that were read before: a syntax error must not disconnect them.
fn reload(config: &Config, out: &watch::Sender<Membership>) {
    let path = &config.nodes_file;
    let mut membership = match read(path).and_then(|text| parse(&text, path, config)) {
        Ok(membership) => membership,
        Err(problem) => {
            publish_problem(out, problem);
            return;
        }
    };
    // The file is briefly empty while it is rewritten in place, and stays empty on a full disk.
    // `nodes` has only the peers, so use `may_assign_addresses` to detect this node's entry.
    let is_empty = membership.nodes.is_empty() && !membership.may_assign_addresses;
    if is_empty && out.borrow().is_known {
        let problem = invalid(path, "it contains no node");
        publish_problem(out, problem.with_remedy("restore it"));
        return;
    }
    reuse_unchanged(&mut membership.nodes, &out.borrow().nodes);
    out.send_replace(membership);
}

/// Watches the file's directory for files that are written or moved into it.
fn watch_directory(file: &Path) -> io::Result<BoxStream<'static, io::Result<EventOwned>>> {
    let directory = file.parent().ok_or(io::ErrorKind::NotFound)?;
    let inotify = Inotify::init()?;
    let complete_files = WatchMask::CLOSE_WRITE | WatchMask::MOVED_TO;
    inotify.watches().add(directory, complete_files)?;
    Ok(inotify.into_event_stream([0; 4096])?.boxed())
}

/// Reuses the previous `Arc` for each unchanged node, so that later comparisons can go by pointer.
/// Both lists must be sorted by name.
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
    nodes_file::read(path).map_err(|error| invalid(path, format!("cannot read it: {error}")))
}

/// Validates the file for `heddle config check`. This also fails on other nodes' invalid entries,
/// which the daemon would merely exclude.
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

pub(crate) fn parse(text: &str, path: &Path, config: &Config) -> Result<Membership, Problem> {
    membership(entries::parse(text, path)?, path, config)
}

/// Splits the entries into this node and its peers. Fails if this node's pod CIDRs are invalid; any
/// other mistake in its entry is reported in the result's `problems`.
fn membership(entries: Entries, path: &Path, config: &Config) -> Result<Membership, Problem> {
    let Entries { nodes, keys } = entries;
    let own_name = &config.node_name;
    let (own, mut nodes): (Vec<_>, Vec<_>) =
        nodes.into_iter().partition(|node| &node.name == own_name);
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    // Two nodes can only use WireGuard if both of their entries have a key. If our entry has none,
    // no peer can encrypt traffic to us. In that case, mark the peers that have keys as trusting,
    // so that we reach them unencrypted.
    if own.iter().all(|node| node.tunnel_keys.is_none()) {
        for peer in nodes.iter_mut().filter(|peer| peer.tunnel_keys.is_some()) {
            Arc::make_mut(peer).is_trusting = true;
        }
    }
    let own_cidrs = own.first().map_or(&[][..], |node| &node.pod_cidrs);
    let own_cidrs = own_cidrs
        .iter()
        .map(|cidr| validate_pod_cidr(*cidr, &config.cluster_cidrs))
        .collect::<Result<_, _>>()
        .map_err(|error| invalid(path, format!("{own_name}: {error}")))?;
    let problems = own_problem(&own, path, config).into_iter().collect();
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

/// Checks that exactly one entry has this node's name, and that the other nodes will accept it.
fn own_problem(own: &[Arc<Node>], path: &Path, config: &Config) -> Option<Problem> {
    let own_name = &config.node_name;
    let problem = match own {
        [own] => {
            let reason = validate_node(Arc::clone(own), &config.cluster_cidrs).err()?;
            let subject = format!("\"nodes_file\": {}: {own_name}", path.display());
            own_record::rejection(subject, &reason)
        }
        [] => invalid(path, format!("it does not contain this node, {own_name}"))
            .with_remedy("add it with its subnets, or set \"node_name\" to its name there"),
        _ => invalid(path, format!("it contains {own_name} more than once"))
            .with_remedy("give each node its own name"),
    };
    Some(problem)
}

#[cfg(test)]
mod tests {
    use node_api::trust::Trust;
    use node_api::tunnel_keys::encode_key;

    use super::*;

    #[test]
    fn trusted_pair_is_encrypted_only_if_both_entries_have_keys() {
        let entry = |n: u8| {
            format!("[[node]]\nname = 'n{n}'\nendpoints = ['10.0.0.{n}']\npod_cidrs = []\n")
        };
        let with_key = |n| format!("{}wireguard_key = '{}'\n", entry(n), encode_key(&[n; 32]));
        let text = [with_key(1), with_key(2), entry(3)].concat();
        for (own, expected) in [("n1", vec!["n2"]), ("n2", vec!["n1"]), ("n3", vec![])] {
            let config = Config {
                node_name: own.into(),
                ..Config::default()
            };
            let mut peers = parse(&text, Path::new("nodes.toml"), &config)
                .unwrap()
                .nodes;
            peers.retain(|peer| Trust::everywhere().encryption_cause(peer, None).is_some());
            assert_eq!(peers.iter().map(|peer| &peer.name).collect_vec(), expected);
        }
    }
}
