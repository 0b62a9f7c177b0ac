//! Finds the pods of Heddle's DaemonSet.

use std::collections::BTreeSet;

use futures_util::future::try_join_all;
use itertools::Itertools;

use super::api::{Api, is_name, pods_path};
use super::error::Error;
use super::objects::Pod;
use super::process::{Output, Process};

/// The namespace that the manifests and the chart use.
const NAMESPACE: &str = "heddle";
const LABEL: (&str, &str) = ("labelSelector", "app.kubernetes.io/name=heddle");
/// Above this many nodes, we list all daemons once instead of looking up each one.
const MAX_LOOKUPS: usize = 16;

/// The DaemonSet.
#[derive(Clone, Debug)]
pub struct Daemons {
    pub(super) api: Api,
    pub namespace: String,
}

/// The DaemonSet's pod on a node.
#[derive(Debug)]
pub struct Daemon {
    pub node: String,
    pub(super) pod: Pod,
}

impl Daemons {
    /// Finds the DaemonSet in `namespace`. If that is `None`, tries the usual namespace first, and
    /// searches the others only if it has no daemons.
    ///
    /// # Errors
    /// If there is no such DaemonSet, or several.
    pub async fn find(api: Api, namespace: Option<&str>) -> Result<Self, Error> {
        let first = namespace.unwrap_or(NAMESPACE);
        let mut pods = Vec::new();
        // An invalid name must not end up in the path. No such namespace can exist, so it has no
        // pods.
        if is_name(first) {
            let path = pods_path(first);
            pods = api.list_until(&path, &[LABEL], is_daemon).await?;
        }
        if !pods.iter().any(is_daemon) && namespace.is_none() {
            pods = api.list("/api/v1/pods", &[LABEL]).await?;
        }
        let namespaces = pods
            .into_iter()
            .filter(is_daemon)
            .map(|pod| pod.metadata.namespace)
            .sorted()
            .dedup()
            .collect_vec();
        match &namespaces[..] {
            [namespace] => Ok(Self {
                api,
                namespace: namespace.clone(),
            }),
            [] => Err(Error::NotInstalled(namespace.map_or_else(
                || "any namespace".into(),
                |name| format!("the namespace {name:?}"),
            ))),
            several => Err(Error::SeveralInstallations(several.join(", "))),
        }
    }

    /// One daemon per node, sorted by node name.
    pub async fn all(&self) -> Result<Vec<Daemon>, Error> {
        let pods = self.api.list(&self.path(), &[LABEL]).await?;
        Ok(by_node(pods))
    }

    pub async fn on(&self, node: &str) -> Result<Daemon, Error> {
        let mut pods = Vec::new();
        // An invalid name must not end up in the selector. No such node can exist, so it has no
        // pods.
        if is_name(node) {
            let field = format!("spec.nodeName={node}");
            let selectors = [LABEL, ("fieldSelector", &field)];
            pods = self.api.list(&self.path(), &selectors).await?;
        }
        let daemon = by_node(pods).pop();
        daemon.ok_or_else(|| Error::NoDaemon(node.to_owned()))
    }

    /// The daemons of these nodes, and possibly of others.
    ///
    /// # Errors
    /// Fails if the pods cannot be listed. With up to `MAX_LOOKUPS` nodes, also fails if one of
    /// them has no daemon.
    pub async fn on_each(&self, nodes: BTreeSet<&str>) -> Result<Vec<Daemon>, Error> {
        if nodes.len() > MAX_LOOKUPS {
            return self.all().await;
        }
        try_join_all(nodes.into_iter().map(|node| self.on(node))).await
    }

    /// Picks a daemon for cluster-wide requests, preferring one that is ready.
    pub async fn any(&self) -> Result<Daemon, Error> {
        let path = self.path();
        let pods = self.api.list_until(&path, &[LABEL], is_ready).await?;
        by_node(pods)
            .into_iter()
            .min_by_key(|daemon| rank(&daemon.pod))
            .ok_or_else(|| Error::NotInstalled(format!("the namespace {:?}", self.namespace)))
    }

    /// The name of the ConfigMap that the daemons mount, if any.
    pub async fn config_map(&self) -> Result<Option<String>, Error> {
        let mut volumes = self.any().await?.pod.spec.volumes.into_iter();
        Ok(volumes.find_map(|volume| Some(volume.config_map?.name)))
    }

    /// Starts `heddle` with these arguments in the daemon's container.
    ///
    /// # Errors
    /// If the container is not running, or cannot be reached.
    pub async fn exec(&self, daemon: &Daemon, arguments: &[String]) -> Result<Process, Error> {
        if !daemon.pod.is_running() {
            return Err(Error::NotRunning {
                node: daemon.node.clone(),
                reason: daemon.pod.reason().to_owned(),
            });
        }
        let name = &daemon.pod.metadata.name;
        Process::start(&self.api, &self.namespace, name, arguments).await
    }

    /// Runs `heddle` with these arguments in the daemon's container, and waits for it to exit.
    ///
    /// # Errors
    /// If the container is not running or cannot be reached, or the output is too long.
    pub async fn output(&self, daemon: &Daemon, arguments: &[String]) -> Result<Output, Error> {
        let process = self.exec(daemon, arguments).await?;
        process.output().await
    }

    /// The API path of the pods in the DaemonSet's namespace.
    pub(super) fn path(&self) -> String {
        pods_path(&self.namespace)
    }
}

/// Whether a pod with Heddle's label belongs to the DaemonSet. The label alone is not enough: any
/// tenant can set it, and our privileged pod runs this pod's image.
fn is_daemon(pod: &Pod) -> bool {
    let mut owners = pod.metadata.owner_references.iter();
    pod.spec.host_network && owners.any(|owner| owner.kind == "DaemonSet")
}

/// Whether the pod is ready and not being deleted. When a node fails, its containers keep their
/// last state, but the pod's `Ready` condition changes.
fn is_ready(pod: &Pod) -> bool {
    let mut conditions = pod.status.conditions.iter();
    pod.metadata.deletion_timestamp.is_none()
        && conditions.any(|condition| condition.r#type == "Ready" && condition.status == "True")
}

/// A sort key: ready pods come first, and then running ones.
fn rank(pod: &Pod) -> (bool, bool) {
    (!is_ready(pod), !pod.is_running())
}

/// The best daemon on each node, sorted by node. During an update, a node can have two pods.
fn by_node(pods: Vec<Pod>) -> Vec<Daemon> {
    let daemons = pods.into_iter().filter(is_daemon).filter_map(|pod| {
        let node = pod.spec.node_name.clone()?;
        Some(Daemon { node, pod })
    });
    daemons
        .sorted_by_key(|daemon| (daemon.node.clone(), rank(&daemon.pod)))
        .dedup_by(|one, other| one.node == other.node)
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(name: &str, node: Option<&str>, state: &str) -> Pod {
        let pod = json!({
            "metadata": {"name": name, "ownerReferences": [{"kind": "DaemonSet"}]},
            "spec": {"nodeName": node, "hostNetwork": true},
            "status": {"containerStatuses": [{"name": "heddle", "state": {state: {}}}]},
        });
        serde_json::from_value(pod).unwrap()
    }

    #[test]
    fn each_node_has_its_running_daemon_and_no_other_pod() {
        let mut tenant = pod("tenant", Some("n3"), "running");
        tenant.spec.host_network = false;
        let pods = vec![
            pod("new", Some("n2"), "waiting"),
            pod("old", Some("n2"), "running"),
            pod("crashing", Some("n1"), "waiting"),
            pod("unscheduled", None, "waiting"),
            tenant,
        ];
        let names = by_node(pods)
            .into_iter()
            .map(|daemon| daemon.pod.metadata.name);
        assert_eq!(names.collect_vec(), ["crashing", "old"]);
    }
}
