//! Groups pods into workloads, whose names outlive individual pods.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use policy::Labels;

use crate::end::{End, Pod, Workload};
use crate::flow::Flow;

/// A CronJob names a Job after its scheduled time, in minutes since 1970. That number has eight
/// digits until the year 2160.
const SCHEDULE_DIGITS: usize = 8;

/// A set of ends that an operator thinks of as a single client or server.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Group {
    Workload {
        /// `None` without Kubernetes.
        namespace: Option<Arc<str>>,
        /// A pod without a controller has the kind `Pod`, a container the kind `Container`.
        workload: Workload,
    },
    /// A node, including its host-network pods.
    Node(Arc<str>),
    /// An address in the pod CIDR of a node, whose pod is not known.
    UnknownPod(IpAddr),
    /// A host outside of the cluster.
    Outside(IpAddr),
    /// The hosts outside of the cluster that have this domain name.
    Domain(Arc<str>),
}

impl Group {
    /// The group for a flow's server: its domain name if the client resolved one, otherwise
    /// [`Self::of`].
    pub fn of_server(flow: &Flow) -> Self {
        match flow.domain() {
            Some(name) => Self::Domain(name.clone()),
            None => Self::of(&flow.server),
        }
    }

    pub fn of(end: &End) -> Self {
        match (&end.pod, &end.node) {
            (Some(pod), _) => Self::Workload {
                namespace: pod.namespace.clone(),
                workload: Workload::of_pod(pod),
            },
            (None, Some(node)) if end.is_node => Self::Node(node.clone()),
            (None, Some(_)) => Self::UnknownPod(end.address),
            (None, None) => Self::Outside(end.address),
        }
    }
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Workload {
                namespace: Some(namespace),
                workload,
            } => write!(f, "{} {namespace}/{}", workload.kind, workload.name),
            Self::Workload { workload, .. } => write!(f, "{} {}", workload.kind, workload.name),
            Self::Domain(name) => name.fmt(f),
            Self::Node(name) => write!(f, "Node {name}"),
            Self::UnknownPod(address) | Self::Outside(address) => address.fmt(f),
        }
    }
}

impl Workload {
    /// The workload of a pod with this controller and these labels. Deployments and CronJobs are
    /// recognised from the names they give their ReplicaSets and Jobs, so we need no permission to
    /// read those objects.
    pub fn of_owner(kind: &str, name: &str, labels: &Labels) -> Self {
        let is_schedule = |text: &str| {
            text.len() == SCHEDULE_DIGITS && text.bytes().all(|byte| byte.is_ascii_digit())
        };
        let hash = labels.get("pod-template-hash").map(String::as_str);
        let (kind, name) = match (kind, name.rsplit_once('-')) {
            ("ReplicaSet", Some((parent, suffix))) if Some(suffix) == hash => {
                ("Deployment", parent)
            }
            ("Job", Some((parent, suffix))) if is_schedule(suffix) => ("CronJob", parent),
            _ => (kind, name),
        };
        Self {
            kind: kind.into(),
            name: name.into(),
        }
    }

    /// The workload of a pod. A pod without a controller is its own workload. So is a static pod,
    /// which its Node owns.
    pub(crate) fn of_pod(pod: &Pod) -> Self {
        if let Some(controller) = &pod.workload
            && &*controller.kind != "Node"
        {
            return controller.clone();
        }
        let kind = if pod.namespace.is_some() {
            "Pod"
        } else {
            "Container"
        };
        Self {
            kind: kind.into(),
            name: pod.name.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_names_lead_to_their_deployment_or_cron_job() {
        let labels = Labels::from([("pod-template-hash".into(), "5d9c7".into())]);
        for (owner, expected) in [
            (("ReplicaSet", "my-web-5d9c7"), ("Deployment", "my-web")),
            (("ReplicaSet", "my-web"), ("ReplicaSet", "my-web")),
            (("Job", "backup-29451720"), ("CronJob", "backup")),
            (("Job", "migrate-2"), ("Job", "migrate-2")),
            (("StatefulSet", "db-5d9c7"), ("StatefulSet", "db-5d9c7")),
        ] {
            let workload = Workload::of_owner(owner.0, owner.1, &labels);
            assert_eq!((&*workload.kind, &*workload.name), expected);
        }
    }
}
