//! The directory on disk, so that a restarted daemon answers at once.

use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ipnetwork::IpNetwork;
use names::{Entry, Table};
use node_api::config::Config;
use node_api::state_files::StateFile;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::directory::Directory;
use crate::core::State;
use crate::core::cache::Cache;

const FILE: StateFile = node_api::state_files::NAMES;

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
    /// Its bytes in Base64.
    table: String,
}

#[derive(Debug)]
pub(super) struct Stored {
    node: String,
    directory: Directory,
    cache: Cache<Snapshot>,
    members: watch::Receiver<()>,
}

impl Stored {
    pub fn new(config: &Config, state: &State) -> Self {
        let consequence = "after a restart, names fail until the peers have sent them again";
        Self {
            node: config.node_name.clone(),
            directory: state.shared(),
            members: state.shared::<Directory>().read().watch_members(),
            cache: Cache::new(state, FILE.path(&config.state_dir), consequence),
        }
    }

    /// Fills the directory, unless the node had another name.
    pub fn load(&self) {
        let Some(snapshot) = self
            .cache
            .load()
            .filter(|snapshot| snapshot.node == self.node)
        else {
            return;
        };
        self.directory.update(|content| {
            content.is_complete = snapshot.is_complete;
            for StoredNode {
                name,
                cidrs,
                is_hidden,
                table,
            } in snapshot.nodes
            {
                let bytes = BASE64_STANDARD.decode(table).ok();
                match bytes.and_then(|bytes| Table::decode(&bytes)).map(Arc::new) {
                    Some(table) => content.insert(
                        &name,
                        Entry {
                            cidrs,
                            is_hidden,
                            table,
                        },
                    ),
                    None => content.is_complete = false,
                }
            }
        });
    }

    /// Has the directory written soon; at once if members have changed, because the rules after a crash depend on them.
    pub fn store(&mut self) {
        let (node, directory) = (self.node.clone(), self.directory.clone());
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
        if self.members.borrow_and_update().has_changed() {
            self.cache.hurry();
        }
    }
}

/// The file would be outdated when the feature is enabled again.
pub(super) fn remove(config: &Config) {
    let _ = std::fs::remove_file(FILE.path(&config.state_dir));
}
