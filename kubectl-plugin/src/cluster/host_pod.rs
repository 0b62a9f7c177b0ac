//! The privileged pod for commands that enter pods' network namespaces, which the daemon's
//! container cannot do.
//!
//! The pod's process, `heddle remote hold`, only waits. The command is `heddle remote host`, which
//! enters the node's mount namespace.

use std::time::Duration;

use base::lenient;
use rand::TryRng;
use rand::rngs::SysRng;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::daemons::{Daemon, Daemons};
use super::error::Error;
use super::objects::Pod;
use super::process::{PROGRAM, Process};

/// The pod's label and name prefix. It must differ from the DaemonSet's label, or the DaemonSet
/// would adopt the pod.
const NAME: &str = "heddle-diagnosis";
/// kubelet terminates the pod after this time, even if a command hangs.
const DEADLINE: Duration = Duration::from_secs(15 * 60);
const START_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Directories whose path on the node differs from their path in the daemon's container, as pairs
/// of environment variable and volume name.
const DIRECTORIES: [(&str, &str); 2] =
    [("HEDDLE_CNI_CONF_DIR", "cni-conf"), ("CNI_PATH", "cni-bin")];

/// A pod that exists from [`HostPod::create`] until [`HostPod::delete`].
#[derive(Debug)]
pub struct HostPod<'a> {
    daemons: &'a Daemons,
    name: String,
    template: DaemonPod,
}

/// The fields that the privileged pod inherits from the daemon's pod. `Value` fields are copied
/// unchanged.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct DaemonPod {
    #[serde(deserialize_with = "lenient::field")]
    metadata: DaemonMetadata,
    #[serde(deserialize_with = "lenient::field")]
    spec: DaemonSpec,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct DaemonMetadata {
    name: Value,
    uid: Value,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct DaemonSpec {
    #[serde(deserialize_with = "lenient::field")]
    node_name: Option<String>,
    service_account_name: Value,
    image_pull_secrets: Value,
    tolerations: Value,
    #[serde(deserialize_with = "lenient::field")]
    volumes: Vec<Value>,
    #[serde(deserialize_with = "lenient::list")]
    containers: Vec<Container>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Container {
    #[serde(deserialize_with = "lenient::field")]
    name: String,
    #[serde(deserialize_with = "lenient::field")]
    image: Option<String>,
    image_pull_policy: Value,
    #[serde(deserialize_with = "lenient::field")]
    env: Vec<Value>,
    env_from: Value,
    #[serde(deserialize_with = "lenient::field")]
    volume_mounts: Vec<Value>,
}

impl DaemonSpec {
    /// Heddle's container, or an empty one.
    fn container(&self) -> Container {
        let mut containers = self.containers.iter();
        let found = containers.find(|container| container.name == Pod::CONTAINER);
        found.cloned().unwrap_or_default()
    }
}

impl<'a> HostPod<'a> {
    /// Prepares a pod for this daemon's node, without creating it.
    pub async fn beside(daemons: &'a Daemons, daemon: &Daemon) -> Result<Self, Error> {
        let path = format!("{}/{}", daemons.path(), daemon.pod.metadata.name);
        let template: Option<DaemonPod> = daemons.api.get(&path).await?;
        let template = template.ok_or_else(|| Error::NoDaemon(daemon.node.clone()))?;
        let number = SysRng.try_next_u32().map_err(std::io::Error::other)?;
        let name = format!("{NAME}-{number:08x}");
        Ok(Self {
            daemons,
            name,
            template,
        })
    }

    /// Deletes terminated pods that were left behind when a client was killed.
    pub async fn delete_ended(daemons: &Daemons) -> Result<(), Error> {
        let path = daemons.path();
        let label = format!("app.kubernetes.io/name={NAME}");
        let pods: Vec<Pod> = daemons
            .api
            .list(&path, &[("labelSelector", &label)])
            .await?;
        for pod in pods.iter().filter(|pod| pod.has_ended()) {
            let path = format!("{path}/{}", pod.metadata.name);
            daemons.api.delete(&path).await?;
        }
        Ok(())
    }

    /// Creates the pod. The pod may exist even if this returns an error.
    pub async fn create(&self) -> Result<(), Error> {
        let path = self.daemons.path();
        let manifest = manifest(&self.name, &self.template);
        self.daemons.api.create(&path, &manifest).await
    }

    /// Waits until the pod is running, then starts `heddle` with these arguments as if it ran
    /// directly on the node.
    ///
    /// # Errors
    /// If the pod does not start, or cannot be reached.
    pub async fn exec(&self, arguments: &[String]) -> Result<Process, Error> {
        self.wait_until_running().await?;
        let Daemons { api, namespace } = self.daemons;
        let arguments = [&["remote", "host", "--"].map(String::from)[..], arguments].concat();
        Process::start(api, namespace, &self.name, &arguments).await
    }

    /// Deletes the pod, if it exists.
    pub async fn delete(&self) -> Result<(), Error> {
        self.daemons.api.delete(&self.path()).await
    }

    /// Polls the pod until its container is running. Fails if the pod is deleted, terminates, gets
    /// stuck, or takes longer than [`START_TIMEOUT`].
    async fn wait_until_running(&self) -> Result<(), Error> {
        let deadline = Instant::now() + START_TIMEOUT;
        let reason = loop {
            match self.daemons.api.get::<Pod>(&self.path()).await? {
                None => break "it was deleted".to_owned(),
                Some(pod) if pod.is_running() => return Ok(()),
                Some(pod) if pod.has_ended() => {
                    break format!("{}; the image must be as new as this program", pod.reason());
                }
                Some(pod) if pod.is_stuck() || Instant::now() > deadline => {
                    break pod.reason().to_owned();
                }
                Some(_) => sleep(POLL_INTERVAL).await,
            }
        };
        let spec = &self.template.spec;
        Err(Error::HostPod {
            node: spec.node_name.clone().unwrap_or_default(),
            image: spec.container().image.unwrap_or_default(),
            reason,
        })
    }

    fn path(&self) -> String {
        format!("{}/{}", self.daemons.path(), self.name)
    }
}

/// Builds the privileged pod's manifest, with the node, image and configuration of the daemon's
/// pod. It gets no service account token. Nor does it inherit the daemon's priority, which would
/// make kubelet evict other pods from a full node.
fn manifest(name: &str, daemon: &DaemonPod) -> Value {
    let DaemonPod { metadata, spec } = daemon;
    let container = spec.container();
    // Only ConfigMaps and Secrets are mounted: the command finds the node's files in the node's
    // mount namespace.
    let is_configuration =
        |volume: &Value| volume["configMap"].is_object() || volume["secret"].is_object();
    let mounts: Vec<&Value> = container
        .volume_mounts
        .iter()
        .filter(|mount| is_configuration(named(&spec.volumes, &mount["name"])))
        .collect();
    let volumes: Vec<&Value> = spec
        .volumes
        .iter()
        .filter(|volume| is_configuration(volume))
        .collect();
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "name": name,
            "labels": {"app.kubernetes.io/name": NAME},
            "ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": metadata.name, "uid": metadata.uid}],
        },
        "spec": {
            "nodeName": spec.node_name,
            "hostNetwork": true,
            "hostPID": true,
            "dnsPolicy": "Default",
            "restartPolicy": "Never",
            "activeDeadlineSeconds": DEADLINE.as_secs(),
            "terminationGracePeriodSeconds": 1,
            "serviceAccountName": spec.service_account_name,
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "imagePullSecrets": spec.image_pull_secrets,
            "tolerations": spec.tolerations,
            "volumes": volumes,
            "containers": [{
                "name": Pod::CONTAINER,
                "image": container.image,
                "imagePullPolicy": container.image_pull_policy,
                "command": [PROGRAM, "remote", "hold"],
                "env": environment(&container, &spec.volumes),
                "envFrom": container.env_from,
                "volumeMounts": mounts,
                "securityContext": {"privileged": true, "readOnlyRootFilesystem": true},
            }],
        },
    })
}

/// The daemon's environment variables, with paths adjusted for the node.
fn environment(container: &Container, volumes: &[Value]) -> Vec<Value> {
    let mut overrides = vec![json!({"name": "HEDDLE_SYSCTL_DIR", "value": "/proc/sys"})];
    for (name, volume) in DIRECTORIES {
        if let Some(path) = named(volumes, &volume.into())["hostPath"]["path"].as_str() {
            overrides.push(json!({"name": name, "value": path}));
        }
    }
    let is_overridden = |variable: &Value| {
        overrides
            .iter()
            .any(|other| other["name"] == variable["name"])
    };
    let mut all: Vec<Value> = container
        .env
        .iter()
        .filter(|variable| !is_overridden(variable))
        .cloned()
        .collect();
    all.extend(overrides);
    all
}

/// The element of a list with this `name`, or null.
fn named<'a>(list: &'a [Value], name: &Value) -> &'a Value {
    let found = list.iter().find(|item| item["name"] == *name);
    found.unwrap_or(&Value::Null)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_has_the_configuration_of_the_daemon_but_not_its_token_or_priority() {
        let text = include_str!("../../../conf/kubernetes/base/daemonset.yaml")
            .replace("{path: /etc/cni/net.d", "{path: /run/multus/cni/net.d");
        let daemon_set: Value = k8s_access::documents::parse(text.as_bytes())
            .unwrap()
            .remove(0);
        let mut daemon = daemon_set["spec"]["template"].clone();
        daemon["spec"]["imagePullSecrets"] = json!([{"name": "registry"}]);

        let pod = manifest("name", &DaemonPod::deserialize(&daemon).unwrap());
        let (spec, container) = (&pod["spec"], &pod["spec"]["containers"][0]);
        for key in ["imagePullSecrets", "tolerations", "serviceAccountName"] {
            assert_eq!(spec[key], daemon["spec"][key]);
        }
        assert_eq!(container["image"], daemon["spec"]["containers"][0]["image"]);
        assert!(spec["priorityClassName"].is_null());
        for list in [&spec["volumes"], &container["volumeMounts"]] {
            let items = list.as_array().unwrap().iter();
            assert!(items.map(|item| &item["name"]).eq(["config"]));
        }
        let env = container["env"].as_array().unwrap();
        let variable = |name: &str| named(env, &name.into());
        assert!(variable("HEDDLE_NODE_NAME")["valueFrom"].is_object());
        assert_eq!(variable("HEDDLE_SYSCTL_DIR")["value"], "/proc/sys");
        assert_eq!(variable("CNI_PATH")["value"], "/opt/cni/bin");
        assert_eq!(
            variable("HEDDLE_CNI_CONF_DIR")["value"],
            "/run/multus/cni/net.d"
        );
    }
}
