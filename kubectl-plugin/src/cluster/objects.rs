//! The Kubernetes object fields that we use. The full `k8s-openapi` types would make the binary
//! larger.

use std::collections::BTreeMap;
use std::net::IpAddr;

use base::lenient;
use serde::Deserialize;

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Metadata {
    pub name: String,
    pub namespace: String,
    pub labels: BTreeMap<String, String>,
    pub deletion_timestamp: Option<String>,
    pub owner_references: Vec<Owner>,
}

#[derive(Debug, Deserialize)]
pub struct Owner {
    pub kind: String,
    #[serde(default)]
    pub name: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Pod {
    pub metadata: Metadata,
    pub spec: PodSpec,
    pub status: PodStatus,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PodSpec {
    pub node_name: Option<String>,
    pub host_network: bool,
    pub volumes: Vec<Volume>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Volume {
    pub config_map: Option<Metadata>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PodStatus {
    pub phase: String,
    /// Why kubelet has rejected the pod.
    pub message: Option<String>,
    #[serde(rename = "podIPs")]
    pub pod_ips: Vec<Ip>,
    pub conditions: Vec<Condition>,
    pub container_statuses: Vec<ContainerStatus>,
}

#[derive(Debug, Deserialize)]
pub struct Condition {
    pub r#type: String,
    pub status: String,
}

#[derive(Debug, Deserialize)]
pub struct Ip {
    pub ip: Option<IpAddr>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct ContainerStatus {
    pub name: String,
    pub state: ContainerState,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct ContainerState {
    pub running: Option<Cause>,
    pub waiting: Option<Cause>,
    pub terminated: Option<Cause>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Cause {
    pub reason: String,
    pub message: Option<String>,
}

/// `metav1.Status`: the body of a failed request, or the result of a command in a container.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Status {
    #[serde(deserialize_with = "lenient::field")]
    pub status: String,
    #[serde(deserialize_with = "lenient::field")]
    pub message: Option<String>,
    #[serde(deserialize_with = "lenient::field")]
    pub details: StatusDetails,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct StatusDetails {
    #[serde(deserialize_with = "lenient::list")]
    pub causes: Vec<StatusCause>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct StatusCause {
    #[serde(deserialize_with = "lenient::field")]
    pub reason: String,
    #[serde(deserialize_with = "lenient::field")]
    pub message: String,
}

impl Pod {
    /// The name of the daemon's container in the manifests and in the chart.
    pub const CONTAINER: &str = "heddle";

    /// The status of Heddle's container.
    fn container(&self) -> Option<&ContainerStatus> {
        let mut containers = self.status.container_statuses.iter();
        containers.find(|container| container.name == Self::CONTAINER)
    }

    /// Whether kubelet has failed to create the container, for example because it cannot pull the
    /// image.
    pub fn is_stuck(&self) -> bool {
        let waiting = self
            .container()
            .and_then(|container| container.state.waiting.as_ref());
        waiting.is_some_and(|cause| cause.reason != "ContainerCreating")
    }

    pub fn is_running(&self) -> bool {
        self.container()
            .is_some_and(|container| container.state.running.is_some())
    }

    pub fn has_ended(&self) -> bool {
        matches!(self.status.phase.as_str(), "Succeeded" | "Failed")
    }

    /// Why the container is not running: kubelet's reason for rejecting the pod, or else the
    /// container's state, or else the pod's phase.
    pub fn reason(&self) -> &str {
        let state = self.container().map(|container| &container.state);
        let cause = state.and_then(|state| state.waiting.as_ref().or(state.terminated.as_ref()));
        let cause = cause.map(|cause| cause.message.as_ref().unwrap_or(&cause.reason));
        let rejection = self.status.message.as_ref();
        rejection.or(cause).unwrap_or(&self.status.phase)
    }
}
