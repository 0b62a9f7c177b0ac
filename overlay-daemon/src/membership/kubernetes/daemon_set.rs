//! Which DaemonSets run on this node: Heddle's, and those of other pod networks.

use base::lenient;
use k8s_client::{ApiError, Client, Kind};
use policy::{LabelRequirement, LabelSelector, Labels};
use serde::Deserialize;

/// The manifests allow `list`, but not `get`.
const DAEMON_SETS: Kind = Kind::new("/apis/apps/v1/daemonsets");
/// The label of Heddle's pods. kustomize can change the DaemonSet's name and namespace.
const OWN_LABEL: (&str, &str) = ("app.kubernetes.io/name", "heddle");

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct DaemonSet {
    #[serde(deserialize_with = "lenient::field")]
    spec: DaemonSetSpec,
}

impl DaemonSet {
    fn is_own(&self) -> bool {
        let (key, value) = OWN_LABEL;
        let labels = &self.spec.template.metadata.labels;
        labels.get(key).is_some_and(|found| found == value)
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Metadata {
    #[serde(deserialize_with = "lenient::field")]
    labels: Labels,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct DaemonSetSpec {
    #[serde(deserialize_with = "lenient::field")]
    template: PodTemplate,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct PodTemplate {
    #[serde(deserialize_with = "lenient::field")]
    metadata: Metadata,
    #[serde(deserialize_with = "lenient::field")]
    spec: PodSpec,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PodSpec {
    #[serde(deserialize_with = "lenient::field")]
    node_selector: Option<Labels>,
    #[serde(deserialize_with = "lenient::field")]
    affinity: Affinity,
    #[serde(deserialize_with = "lenient::list")]
    volumes: Vec<Volume>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Volume {
    host_path: HostPath,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct HostPath {
    path: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Affinity {
    #[serde(deserialize_with = "lenient::field")]
    node_affinity: NodeAffinity,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct NodeAffinity {
    #[serde(deserialize_with = "lenient::field")]
    required_during_scheduling_ignored_during_execution: NodeSelector,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct NodeSelector {
    #[serde(deserialize_with = "lenient::field")]
    node_selector_terms: Option<Vec<NodeSelectorTerm>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct NodeSelectorTerm {
    #[serde(deserialize_with = "lenient::field")]
    match_expressions: Vec<LabelRequirement>,
    #[serde(deserialize_with = "lenient::field")]
    match_fields: Vec<LabelRequirement>,
}

/// Whether Heddle has DaemonSets, but none selects the Node with this name and these labels.
pub(super) async fn excludes(
    client: &Client,
    node: &str,
    labels: &Labels,
) -> Result<bool, ApiError> {
    let mut selections = Vec::new();
    let examine = |_, object: DaemonSet| {
        if object.is_own() {
            selections.push(selects(&object.spec.template.spec, node, labels));
        }
    };
    client.list(DAEMON_SETS, examine).await?;
    Ok(!selections.is_empty() && !selections.contains(&true))
}

/// Whether another DaemonSet for this Node mounts a CNI directory, as every pod network's does.
pub(super) async fn has_other_network(
    client: &Client,
    node: &str,
    labels: &Labels,
) -> Result<bool, ApiError> {
    let mut is_found = false;
    let examine = |_, object: DaemonSet| is_found |= is_other_network(&object, node, labels);
    client.list(DAEMON_SETS, examine).await?;
    Ok(is_found)
}

/// The CNI directories differ between distributions, but all have `cni` in their paths.
fn is_other_network(object: &DaemonSet, node: &str, labels: &Labels) -> bool {
    let pod = &object.spec.template.spec;
    let mut paths = pod.volumes.iter().map(|volume| &volume.host_path.path);
    !object.is_own() && paths.any(|path| path.contains("cni")) && selects(pod, node, labels)
}

fn selects(pod: &PodSpec, node: &str, labels: &Labels) -> bool {
    let fields = Labels::from([("metadata.name".to_owned(), node.to_owned())]);
    let is_met = |term: &NodeSelectorTerm| {
        are_met(&term.match_expressions, labels) && are_met(&term.match_fields, &fields)
    };
    let node_selector = LabelSelector {
        match_labels: pod.node_selector.clone(),
        match_expressions: None,
    };
    let affinity = &pod.affinity.node_affinity;
    let required = &affinity.required_during_scheduling_ignored_during_execution;
    let terms = required.node_selector_terms.as_ref();
    node_selector.matches(labels) && terms.is_none_or(|terms| terms.iter().any(is_met))
}

/// Label selectors don't support `Gt` and `Lt`. Treat those requirements as met, so that the Node
/// stays available.
fn are_met(requirements: &[LabelRequirement], labels: &Labels) -> bool {
    let mut supported = requirements.to_vec();
    supported.retain(|requirement| !["Gt", "Lt"].contains(&requirement.operator.as_str()));
    let selector = LabelSelector {
        match_labels: None,
        match_expressions: Some(supported),
    };
    selector.matches(labels)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn another_network_mounts_a_cni_directory_on_this_node() {
        let pod = |path| json!({"volumes": [{"emptyDir": {}}, {"hostPath": {"path": path}}]});
        let mut elsewhere = pod("/etc/cni/net.d");
        elsewhere["nodeSelector"] = json!({"os": "windows"});
        for (name, pod, expected) in [
            ("kube-flannel-ds", pod("/etc/cni/net.d"), true),
            ("cilium", pod("/var/lib/rancher/k3s/data/cni"), true),
            ("heddle", pod("/etc/cni/net.d"), false),
            ("kube-proxy", pod("/lib/modules"), false),
            ("calico-node-windows", elsewhere, false),
        ] {
            let metadata = json!({"labels": {"app.kubernetes.io/name": name}});
            let object = json!({"spec": {"template": {"metadata": metadata, "spec": pod}}});
            let object = DaemonSet::deserialize(&object).unwrap();
            let is_found = is_other_network(&object, "n1", &Labels::new());
            assert_eq!(is_found, expected, "{name}");
        }
    }

    #[test]
    fn selector_and_one_term_of_the_affinity_must_match() {
        let labels = Labels::from([("os".to_owned(), "linux".to_owned())]);
        let with_terms = |terms| json!({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}}});
        let not_n1 = json!({"matchFields": [{"key": "metadata.name", "operator": "NotIn", "values": ["n1"]}]});
        let os = |operator| json!({"matchExpressions": [{"key": "os", "operator": operator}]});
        for (pod, expected) in [
            (json!({}), true),
            (json!({"nodeSelector": {"os": "linux"}}), true),
            (json!({"nodeSelector": {"os": "windows"}}), false),
            (with_terms(json!([not_n1])), false),
            (with_terms(json!([not_n1, os("Exists")])), true),
            (with_terms(json!([os("DoesNotExist")])), false),
            (with_terms(json!([os("Gt")])), true),
        ] {
            let spec = PodSpec::deserialize(&pod).unwrap();
            assert_eq!(selects(&spec, "n1", &labels), expected, "{pod}");
        }
    }
}
