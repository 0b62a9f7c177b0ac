//! The directory on disk, so that a restarted daemon answers at once.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ipnetwork::IpNetwork;
use names::{NodeTable, Table};
use node_api::config::Config;
use node_api::state_files::StateFile;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::warn;

use super::directory::Directory;
use crate::core::State;
use crate::core::cache::Cache;

const FILE: StateFile = node_api::state_files::NAMES;
/// The write interval scales with the cluster, because a large cluster's file is big and changes
/// constantly. With 1,000 peers, changed names are written once a minute.
const INTERVAL_PER_PEER: Duration = Duration::from_millis(60);

/// The content of the file.
#[derive(Debug, Serialize, Deserialize)]
struct Snapshot {
    /// The node that wrote the file.
    node: String,
    is_complete: bool,
    nodes: Vec<StoredNode>,
}

#[derive(Debug, Serialize, Deserialize)]
struct StoredNode {
    name: String,
    cidrs: Vec<IpNetwork>,
    is_hidden: bool,
    /// The bytes of the node's table in Base64.
    table: String,
}

impl StoredNode {
    /// `None` if the table is damaged, which the caller logs.
    fn to_entry(&self) -> Option<NodeTable> {
        let bytes = BASE64_STANDARD.decode(&self.table).ok()?;
        Some(NodeTable {
            cidrs: self.cidrs.clone(),
            is_hidden: self.is_hidden,
            table: Arc::new(Table::decode(&bytes)?),
        })
    }
}

/// Loads the directory, and decides when it is written.
#[derive(Debug)]
pub(super) struct StoredDirectory {
    node: String,
    directory: Directory,
    cache: Cache<Snapshot>,
    resident_changes: watch::Receiver<()>,
    /// Whether the directory has changed since the last write.
    is_outdated: bool,
    /// The earliest time of the next write for a change of names.
    next_write: Instant,
}

impl StoredDirectory {
    pub fn new(config: &Config, state: &State) -> Self {
        let consequence = "after a restart, names fail until the peers have sent them again";
        Self {
            node: config.node_name.clone(),
            directory: state.shared(),
            resident_changes: state.shared::<Directory>().read().watch_residents(),
            cache: Cache::new(state, FILE.path(&config.state_dir), consequence),
            is_outdated: false,
            next_write: Instant::now(),
        }
    }

    /// Loads the directory from disk, unless the file was written under a different node name.
    pub fn load(&self) {
        let Some(snapshot) = self.cache.load() else {
            return;
        };
        if snapshot.node != self.node {
            return;
        }
        self.directory.update(|content| {
            content.is_complete = snapshot.is_complete;
            for node in snapshot.nodes {
                match node.to_entry() {
                    Some(entry) => content.insert(&node.name, entry),
                    None => {
                        warn!(
                            node = node.name,
                            "ignored the damaged copy of node {}'s names", node.name
                        );
                        content.is_complete = false;
                    }
                }
            }
        });
    }

    pub fn mark_outdated(&mut self) {
        self.is_outdated = true;
    }

    /// When [`Self::store_if_due`] has to be called; `None` if the file is current.
    pub fn due_at(&self) -> Option<Instant> {
        self.is_outdated.then_some(self.next_write)
    }

    /// Writes changed residents at once, because the rules after a crash depend on them, and other
    /// changes at an interval that grows with the number of `peers`.
    pub fn store_if_due(&mut self, peers: usize) {
        let now = Instant::now();
        let have_residents_changed = self.resident_changes.borrow_and_update().has_changed();
        if have_residents_changed || self.due_at().is_some_and(|due| due <= now) {
            self.store();
            self.is_outdated = false;
            self.next_write = now + INTERVAL_PER_PEER * peers as u32;
        }
        if have_residents_changed {
            self.cache.hurry();
        }
    }

    /// Schedules a write of the directory, which happens soon or at exit.
    pub fn store(&self) {
        let node = self.node.clone();
        let directory = self.directory.clone();
        self.cache.store_with(move || {
            let content = directory.read();
            let nodes = content.index.entries().map(|(name, entry)| StoredNode {
                name: name.to_owned(),
                cidrs: entry.cidrs.clone(),
                is_hidden: entry.is_hidden,
                table: BASE64_STANDARD.encode(entry.table.bytes()),
            });
            Some(Snapshot {
                node,
                is_complete: content.is_complete,
                nodes: nodes.collect(),
            })
        });
    }
}

#[cfg(test)]
mod tests {
    use names::{Origin, Record};

    use super::*;
    use crate::core::Context;

    /// A node whose only container has these records.
    fn entry(names: &[String]) -> NodeTable {
        let records = names.iter().map(|name| Record {
            name,
            address: [10, 32, 1, 2].into(),
            origin: Origin::Manual,
        });
        NodeTable {
            cidrs: vec!["10.32.1.0/24".parse().unwrap()],
            is_hidden: false,
            table: Arc::new(Table::new(records).0),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn names_wait_for_the_interval_but_residents_do_not() {
        let context = Context::new(Config::default(), &[]);
        let directory = context.state.shared::<Directory>();
        let mut stored = StoredDirectory::new(&context.config, &context.state);
        let mut is_written_at_once = |names: &[String]| {
            directory.update(|content| content.insert("n2", entry(names)));
            stored.mark_outdated();
            stored.store_if_due(1000);
            stored.due_at().is_none()
        };
        assert!(is_written_at_once(&["web".into()]));
        assert!(!is_written_at_once(&["db".into()]));
        assert!(is_written_at_once(&["-.shop.-attached".into()]));
    }
}
