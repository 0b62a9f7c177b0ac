//! The current contents of this node's own Node object. Both `publish` and `role` read them.

use std::collections::BTreeMap;

use super::api::KubeNode;
use super::node_set;

pub(super) type Annotations = BTreeMap<String, String>;

/// Heddle's annotations and the `NetworkUnavailable` condition on the Node, as the watch last
/// reported them.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Published {
    pub annotations: Annotations,
    /// The Node's labels, which determine the DaemonSets that run on it.
    pub labels: policy::Labels,
    /// Status and message of the condition.
    pub condition: Option<(String, String)>,
    /// Whether Heddle wrote the condition.
    pub is_own_condition: bool,
    pub has_crio: bool,
    pub version: Option<u64>,
}

impl Published {
    pub fn of(object: &KubeNode) -> Self {
        let condition = node_set::condition(object);
        let runtime = &object.status.system.container_runtime_version;
        Self {
            annotations: object.metadata.annotations.clone(),
            labels: object.metadata.labels.clone(),
            condition: condition.map(|known| (known.status.clone(), known.message.clone())),
            is_own_condition: condition.is_some_and(|known| known.reason.starts_with("Heddle")),
            has_crio: runtime.starts_with("cri-o"),
            // A Node that was restored from the on-disk journal has no resource version.
            version: object.metadata.resource_version.parse().ok(),
        }
    }

    pub fn has_foreign_condition(&self) -> bool {
        self.condition.is_some() && !self.is_own_condition
    }

    pub fn has_status(&self, wanted: &str) -> bool {
        self.condition
            .as_ref()
            .is_some_and(|(status, _)| status == wanted)
    }
}
