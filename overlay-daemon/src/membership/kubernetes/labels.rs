//! The labels and addresses of all Nodes, for the `nodes` peers of ClusterNetworkPolicies. This
//! includes Nodes that are not Heddle peers: a rule that denies a node must not depend on that
//! node's daemon.

use std::collections::BTreeMap;
use std::sync::Arc;

use itertools::Itertools;
use k8s_client::Key;
use node_api::{Interner, overlay_addresses};
use policy::{LabeledNode, LabeledNodes};

use super::api::KubeNode;
use super::node_set::pod_cidrs;

#[derive(Debug, Default)]
pub(super) struct NodeLabels {
    nodes: BTreeMap<Key, Arc<LabeledNode>>,
    labels: Interner<str>,
    /// The cached result of [`Self::all`], cleared when a Node changes.
    all: Option<LabeledNodes>,
}

impl NodeLabels {
    /// Adds, replaces or removes a Node; returns whether the used data changed.
    pub fn update(&mut self, key: &Key, object: Option<&KubeNode>) -> bool {
        let node = object.map(|object| self.convert(object));
        if self.nodes.get(key).map(Arc::as_ref) == node.as_ref() {
            return false;
        }
        match node {
            Some(node) => self.nodes.insert(key.clone(), Arc::new(node)),
            None => self.nodes.remove(key),
        };
        self.all = None;
        true
    }

    /// All Nodes. The list is cached until one changes.
    pub fn all(&mut self) -> LabeledNodes {
        let collect = || self.nodes.values().cloned().collect();
        self.all.get_or_insert_with(collect).clone()
    }

    /// The labels of a Node, as shared `key=value` strings, and its reported and overlay addresses.
    fn convert(&mut self, object: &KubeNode) -> LabeledNode {
        let labels = object.metadata.labels.iter().map(|(key, value)| {
            let mut label = format!("{key}={value}").into();
            self.labels.share(&mut label);
            label
        });
        let reported = object.status.addresses.iter();
        // Host names are among the reported addresses, and are skipped.
        let reported = reported.filter_map(|address| address.address.parse().ok());
        let overlay = pod_cidrs(object).into_iter().flat_map(overlay_addresses);
        LabeledNode {
            labels: labels.collect(),
            addresses: reported.chain(overlay).sorted().dedup().collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn equal_labels_are_stored_once_and_all_node_addresses_are_listed() {
        let addresses =
            ["n1", "192.0.2.1", "2001:db8::1"].map(|address| json!({"address": address}));
        let object = json!({
            "metadata": {"labels": {"zone": "a"}},
            "spec": {"podCIDR": "10.1.0.0/24"},
            "status": {"addresses": addresses},
        });
        let object: KubeNode = serde_json::from_value(object).unwrap();
        let mut labels = NodeLabels::default();
        let changes = ["n1", "n2", "n1"].map(|name| labels.update(&name.into(), Some(&object)));
        assert_eq!(changes, [true, true, false]);
        let all = labels.all();
        assert!(Arc::ptr_eq(&all[0].labels[0], &all[1].labels[0]));
        let addresses = all[0].addresses.iter().join(" ");
        assert_eq!(addresses, "10.1.0.0 10.1.0.1 192.0.2.1 2001:db8::1");
        assert!(labels.update(&"n2".into(), None));
        assert_eq!(labels.all().len(), 1);
    }
}
