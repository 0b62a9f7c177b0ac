//! Body of the fuzz target for responses of the API server and the cache file. Not part of normal
//! builds.

use std::sync::Arc;

use node_api::Node;
use node_api::config::Config;

use super::api::KubeNode;
use super::cache::Cached;
use super::node_set::NodeSet;
use super::published::Published;

/// The nodes that result from these bytes, interpreted as the cache file, a list or a watch event.
pub(crate) fn nodes(bytes: &[u8], config: &Config) -> Vec<Arc<Node>> {
    if let Ok(cached) = serde_json::from_slice::<Cached>(bytes) {
        return cached.nodes;
    }
    let listed: Vec<KubeNode> = k8s_client::objects_in(bytes)
        .iter()
        .filter_map(|object| serde_json::from_slice(object).ok())
        .collect();
    let mut set = NodeSet::default();
    for node in &listed {
        // Only checks that this doesn't panic.
        let _ = Published::of(node);
        set.insert(node);
    }
    let evaluation = set.evaluate(config);
    assert!(evaluation.nodes.len() + evaluation.notes.len() <= 2 * listed.len());
    for node in &listed {
        set.remove(&node.metadata.name);
    }
    assert_eq!(set, NodeSet::default());
    evaluation.nodes
}
