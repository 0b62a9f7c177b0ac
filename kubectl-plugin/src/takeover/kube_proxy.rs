//! The settings of kube-proxy.

use std::fmt::Display;

use base::Problem;
use serde_json::{Value, json};

use super::daemon_set::{self, SettingsSource};
use super::pod_template::DaemonSet;
use crate::cluster::{Api, Error};

const SUBJECT: &str = "the configuration of kube-proxy";
/// kube-proxy's flags, and the `KubeProxyConfiguration` field that each one corresponds to.
const FLAGS: [(&str, &str); 14] = [
    ("proxy-mode", "mode"),
    ("nodeport-addresses", "nodePortAddresses"),
    ("masquerade-all", "iptables.masqueradeAll"),
    (
        "iptables-localhost-nodeports",
        "iptables.localhostNodePorts",
    ),
    ("ipvs-scheduler", "ipvs.scheduler"),
    ("healthz-bind-address", "healthzBindAddress"),
    ("metrics-bind-address", "metricsBindAddress"),
    ("detect-local-mode", "detectLocalMode"),
    ("conntrack-max-per-core", "conntrack.maxPerCore"),
    ("conntrack-min", "conntrack.min"),
    (
        "conntrack-tcp-timeout-established",
        "conntrack.tcpEstablishedTimeout",
    ),
    (
        "conntrack-tcp-timeout-close-wait",
        "conntrack.tcpCloseWaitTimeout",
    ),
    ("conntrack-udp-timeout", "conntrack.udpTimeout"),
    ("conntrack-udp-timeout-stream", "conntrack.udpStreamTimeout"),
];

/// A `KubeProxyConfiguration`.
#[derive(Debug)]
pub struct KubeProxy(Value);

impl KubeProxy {
    /// Reads YAML or JSON.
    ///
    /// # Errors
    /// If it is malformed, or of another kind.
    pub fn parse(text: impl AsRef<[u8]>) -> Result<Self, Problem> {
        let invalid = |cause: &str| {
            Problem::new(SUBJECT, cause).with_remedy("use the file that its flag --config names")
        };
        let documents = k8s_access::documents::parse(text.as_ref())
            .map_err(|error| invalid(&error.to_string()))?;
        let found = documents
            .into_iter()
            .find(|document| document["kind"] == "KubeProxyConfiguration");
        found
            .map(Self)
            .ok_or_else(|| invalid("it has no object of the kind KubeProxyConfiguration"))
    }

    /// Reads the settings from wherever kube-proxy's DaemonSet keeps them. If there is no
    /// DaemonSet, reads kubeadm's ConfigMap.
    pub(super) async fn read(api: &Api) -> Result<Self, Problem> {
        let source = match find_daemon_set(api).await? {
            Some(set) => daemon_set::source(&set),
            None => SettingsSource::ConfigMap {
                name: "kube-proxy".into(),
                key: "config.conf".into(),
            },
        };
        match source {
            SettingsSource::Flags(words) => Ok(Self::from_flags(&words)),
            SettingsSource::File(path) => {
                Err(unknown(format!("its file {path} is in no ConfigMap")))
            }
            SettingsSource::ConfigMap { name, key } => {
                let path = format!("/api/v1/namespaces/kube-system/configmaps/{name}");
                let map: Option<Value> = api.get(&path).await.map_err(unknown)?;
                let text = map.as_ref().and_then(|map| map["data"][&key].as_str());
                let text = text.ok_or_else(|| {
                    unknown(format!(
                        "there is no ConfigMap kube-system/{name} with the key {key}"
                    ))
                })?;
                Self::parse(text)
            }
        }
    }

    /// Builds the configuration from a command line. Flags that aren't in [`FLAGS`] don't matter
    /// for the check.
    pub(super) fn from_flags(words: &[impl AsRef<str>]) -> Self {
        let mut fields = json!({});
        for (name, value) in daemon_set::flags(words) {
            if let Some((_, path)) = FLAGS.iter().find(|(known, _)| *known == name) {
                // Indexing creates the missing objects on the way.
                let mut field = &mut fields;
                for key in path.split('.') {
                    field = &mut field[key];
                }
                *field = value.into();
            }
        }
        Self(fields)
    }

    /// Returns a field such as `conntrack.min`, formatted like a flag value. Empty if the field is
    /// unset.
    pub(super) fn get(&self, path: &str) -> String {
        let field = path.split('.').fold(&self.0, |parent, key| &parent[key]);
        match field {
            Value::Null => String::new(),
            Value::String(text) => text.clone(),
            Value::Array(items) => items
                .iter()
                .filter_map(Value::as_str)
                .collect::<Vec<_>>()
                .join(","),
            other => other.to_string(),
        }
    }
}

/// The DaemonSet with the usual name, or else with the usual label.
async fn find_daemon_set(api: &Api) -> Result<Option<DaemonSet>, Problem> {
    const PATH: &str = "/apis/apps/v1/namespaces/kube-system/daemonsets";
    let named = api.get(&format!("{PATH}/kube-proxy")).await;
    if let Some(set) = named.map_err(unknown)? {
        return Ok(Some(set));
    }
    let labelled = api
        .list(PATH, &[("labelSelector", "k8s-app=kube-proxy")])
        .await;
    match labelled {
        Ok(sets) => Ok(sets.into_iter().next()),
        // The user's role doesn't allow listing DaemonSets.
        Err(Error::Forbidden(_)) => Ok(None),
        Err(error) => Err(unknown(error)),
    }
}

/// The problem to report if kube-proxy's settings cannot be read.
fn unknown(cause: impl Display) -> Problem {
    Problem::new(SUBJECT, cause).with_remedy("pass a KubeProxyConfiguration with --proxy-config")
}
