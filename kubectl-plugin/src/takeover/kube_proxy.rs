//! The settings of kube-proxy.

use base::Problem;
use serde_json::{Value, json};

use crate::cluster::Api;

const SUBJECT: &str = "the configuration of kube-proxy";
/// The flags with their fields in a `KubeProxyConfiguration`.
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
        let documents: Vec<Value> = k8s_access::documents::parse(text.as_ref())
            .map_err(|error| invalid(error.to_string().lines().next().unwrap_or_default()))?;
        let found = documents
            .into_iter()
            .find(|document| document["kind"] == "KubeProxyConfiguration");
        found
            .map(Self)
            .ok_or_else(|| invalid("it has no object of the kind KubeProxyConfiguration"))
    }

    /// From the ConfigMap of kubeadm, or else from the flags in the DaemonSet.
    pub(super) async fn read(api: &Api) -> Result<Self, Problem> {
        let get = async |path| {
            api.get::<Value>(path)
                .await
                .map(Option::unwrap_or_default)
                .map_err(|error| Problem::new(SUBJECT, error))
        };
        let map = get("/api/v1/namespaces/kube-system/configmaps/kube-proxy").await?;
        if let Some(text) = map["data"]["config.conf"].as_str() {
            return Self::parse(text);
        }
        let set = get("/apis/apps/v1/namespaces/kube-system/daemonsets/kube-proxy").await?;
        let container = &set["spec"]["template"]["spec"]["containers"][0];
        let words = ["command", "args"]
            .into_iter()
            .filter_map(|field| container[field].as_array())
            .flatten();
        // A shell may start it.
        let words: Vec<&str> = words
            .filter_map(Value::as_str)
            .flat_map(str::split_whitespace)
            .collect();
        Self::from_flags(&words).ok_or_else(|| {
            Problem::new(
                SUBJECT,
                "neither the ConfigMap nor the DaemonSet kube-system/kube-proxy has it",
            )
            .with_remedy("pass a KubeProxyConfiguration with --proxy-config")
        })
    }

    /// `None` if there are no words, or a file replaces the flags.
    pub(super) fn from_flags(words: &[&str]) -> Option<Self> {
        let mut fields = json!({});
        for (index, word) in words.iter().enumerate() {
            let Some(flag) = word.strip_prefix("--") else {
                continue;
            };
            let next = words.get(index + 1).filter(|next| !next.starts_with('-'));
            let (name, value) = flag
                .split_once('=')
                .unwrap_or((flag, next.unwrap_or(&"true")));
            if name == "config" {
                return None;
            }
            if let Some((_, path)) = FLAGS.iter().find(|(known, _)| *known == name) {
                *path
                    .split('.')
                    .fold(&mut fields, |parent, key| &mut parent[key]) = value.into();
            }
        }
        (!words.is_empty()).then_some(Self(fields))
    }

    /// A field such as `conntrack.min`, written as in a flag. Empty if it has its default.
    pub(super) fn get(&self, path: &str) -> String {
        match path.split('.').fold(&self.0, |parent, key| &parent[key]) {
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
