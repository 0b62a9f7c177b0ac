//! Reads `proxy.json`, where 0.1.0 build 3 stored the Services. It is needed when a node is
//! upgraded while the API server is unreachable.

use std::collections::BTreeMap;
use std::sync::Arc;

use node_api::config::Config;
use node_host::state_file::{self, IfDamaged};
use serde::Deserialize;
use services::{Environment, Key, Service, Slice};

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct FormerCopy {
    pub environment: Environment,
    pub services: BTreeMap<Key, Arc<Service>>,
    pub slices: BTreeMap<Key, Arc<Slice>>,
}

impl FormerCopy {
    /// Reads the file with blocking I/O. Returns `None` if it is missing or damaged, and logs
    /// damage.
    pub fn load(config: &Config) -> Option<Self> {
        let path = node_api::state_files::PROXY.path(&config.state_dir);
        state_file::load(&path, IfDamaged::Ignore)
    }
}
