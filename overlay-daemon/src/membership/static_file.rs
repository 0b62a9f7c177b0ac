//! `static` membership: a file lists all nodes, and is read again when it changes.

use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use ipnetwork::IpNetwork;
use itertools::{EitherOrBoth, Itertools};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use serde::Deserialize;
use tokio::sync::Notify;

use super::own_record;
use super::source::{Inputs, Membership, publish_problem};
use crate::config::Config;
use crate::model::names::vtep_mac;
use crate::model::tunnel_keys::decode_key;
use crate::model::view::{validate_node, validate_pod_cidr};
use crate::model::{KnownAddresses, Node, Problem, TunnelKeys};
use crate::system::{access, ticks};

/// How often the file's metadata are compared, in case inotify is not available.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct NodesFile {
    #[serde(default)]
    node: Vec<NodeEntry>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeEntry {
    name: String,
    endpoints: Vec<IpAddr>,
    pod_cidrs: Vec<IpNetwork>,
    /// The public key of its WireGuard devices, as `heddle status` shows it.
    wireguard_key: Option<String>,
}

pub(super) async fn run(inputs: Inputs) -> Result<(), Problem> {
    let Inputs { config, out, .. } = inputs;
    let changes = watch_directory(&config.nodes_file);
    let mut poll = ticks::every(POLL_INTERVAL);
    let mut last_version = None;
    loop {
        let version = file_version(&config.nodes_file);
        if version.is_none() || version != last_version {
            last_version = version;
            match read(&config.nodes_file, &config) {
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
        let _ = thread::Builder::new()
            .name("nodes-file".into())
            .spawn(move || {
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

fn read(path: &Path, config: &Config) -> Result<Membership, Problem> {
    access::check_readable("\"nodes_file\"", path)?;
    let text = fs::read_to_string(path)
        .map_err(|error| invalid(path, format!("cannot read it: {error}")))?;
    parse(&text, path, config)
}

/// Parses the content of the file.
pub(crate) fn parse(text: &str, path: &Path, config: &Config) -> Result<Membership, Problem> {
    let own_name = &config.node_name;
    let file: NodesFile =
        toml::from_str(text).map_err(|error| invalid(path, error.to_string().trim()))?;
    let invalid_key = |entry: &&NodeEntry| {
        let key = entry.wireguard_key.as_deref();
        key.is_some_and(|key| decode_key(key).is_none())
    };
    if let Some(entry) = file.node.iter().find(invalid_key) {
        let cause = format!("{}: \"wireguard_key\" is not a key", entry.name);
        let remedy = "copy it from `heddle status` on that node";
        return Err(invalid(path, cause).with_remedy(remedy));
    }
    let nodes = file.node.into_iter().map(|entry| {
        let key = entry.wireguard_key.as_deref().and_then(decode_key);
        Arc::new(Node {
            tunnel_keys: key.map(|key| TunnelKeys {
                keys: [key, key],
                uses_second: false,
            }),
            vtep_mac: vtep_mac(&entry.name),
            name: entry.name,
            endpoints: entry.endpoints,
            pod_cidrs: entry.pod_cidrs,
        })
    });
    let (own, mut nodes): (Vec<_>, Vec<_>) = nodes.partition(|node| &node.name == own_name);
    nodes.sort_by(|a: &Arc<Node>, b| a.name.cmp(&b.name));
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
                .with_remedy("add it with its pod CIDRs"),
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
        problems,
        ..Membership::default()
    };
    own_record::remove_cidrs_without_range(config, &mut membership);
    Ok(membership)
}

fn invalid(path: &Path, cause: impl ToString) -> Problem {
    Problem::new(format!("\"nodes_file\": {}", path.display()), cause)
}
