//! Access to the API server: the fields of a Node that Heddle uses, the client, and explanations of errors.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::ClusterResourceScope;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::runtime::utils::Backoff;
use kube::runtime::watcher::DefaultBackoff;
use kube::{Client, Resource};
use rand::TryRng;
use rand::rngs::SysRng;
use serde::{Deserialize, Deserializer};

use super::token_file;
use crate::config::Config;
use crate::model::{Problem, error_chain};
use crate::system::access;

/// Annotation on a Node: its underlay addresses, separated by commas.
pub(super) const ENDPOINTS: &str = "heddle.dev/endpoints";
/// Annotation on a Node: the MAC address of its VTEP.
pub(super) const VTEP_MAC: &str = "heddle.dev/vtep-mac";
/// Annotation on a Node: settings that must be the same on all nodes, as `vni=1,vxlan-port=8472`.
pub(super) const CAPABILITIES: &str = "heddle.dev/capabilities";
/// Annotation on a Node: the public key with which it signs the addresses of its new pods.
pub(super) const PUBLIC_KEY: &str = "heddle.dev/public-key";
/// Annotation on a Node: the public keys of its WireGuard devices.
pub(super) const WIREGUARD_KEYS: &str = "heddle.dev/wireguard-keys";
/// Condition of a Node that tells the scheduler whether the pod network works.
pub(super) const CONDITION: &str = "NetworkUnavailable";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Exponential backoff for requests to the API server, with jitter so that the nodes do not retry simultaneously.
#[derive(Default)]
pub(crate) struct RetryBackoff(DefaultBackoff);

pub(super) const MAX_RETRY_DELAY: Duration = Duration::from_secs(10);

impl Iterator for RetryBackoff {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        let delay = self.0.next()?.min(MAX_RETRY_DELAY);
        let random = SysRng.try_next_u32().unwrap_or_default();
        Some(delay.mul_f64(0.5 + f64::from(random) / f64::from(u32::MAX) / 2.0))
    }
}

impl Backoff for RetryBackoff {
    fn reset(&mut self) {
        self.0.reset();
    }
}

/// The fields of a Node that Heddle uses: a few hundred bytes of at least 16 KB.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct KubeNode {
    #[serde(deserialize_with = "used_metadata")]
    pub metadata: ObjectMeta,
    #[serde(default)]
    pub spec: Spec,
    #[serde(default)]
    pub status: Status,
}

/// Used fields of `NodeSpec`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Spec {
    #[serde(rename = "podCIDR")]
    pub pod_cidr: String,
    #[serde(rename = "podCIDRs")]
    pub pod_cidrs: Vec<String>,
    /// Whether the Node is cordoned.
    pub unschedulable: bool,
}

/// Used fields of `NodeStatus`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Status {
    pub addresses: Vec<Address>,
    pub conditions: Vec<Condition>,
}

/// `NodeAddress`: an IP address or a name.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Address {
    pub address: String,
}

/// Used fields of `NodeCondition`.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Condition {
    #[serde(rename = "type")]
    pub kind: String,
    pub status: String,
    #[serde(default)]
    pub message: String,
}

impl Resource for KubeNode {
    type DynamicType = ();
    type Scope = ClusterResourceScope;

    fn kind((): &()) -> Cow<'_, str> {
        "Node".into()
    }

    fn group((): &()) -> Cow<'_, str> {
        "".into()
    }

    fn version((): &()) -> Cow<'_, str> {
        "v1".into()
    }

    fn plural((): &()) -> Cow<'_, str> {
        "nodes".into()
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

/// The used fields of `ObjectMeta`.
fn used_metadata<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ObjectMeta, D::Error> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Meta {
        name: Option<String>,
        resource_version: Option<String>,
        creation_timestamp: Option<Time>,
        deletion_timestamp: Option<Time>,
        #[serde(default)]
        annotations: BTreeMap<String, String>,
    }
    let mut meta = Meta::deserialize(deserializer)?;
    meta.annotations.retain(|key, _| {
        [
            ENDPOINTS,
            VTEP_MAC,
            CAPABILITIES,
            PUBLIC_KEY,
            WIREGUARD_KEYS,
        ]
        .contains(&key.as_str())
    });
    Ok(ObjectMeta {
        name: meta.name,
        resource_version: meta.resource_version,
        creation_timestamp: meta.creation_timestamp,
        deletion_timestamp: meta.deletion_timestamp,
        annotations: Some(meta.annotations),
        ..ObjectMeta::default()
    })
}

/// Creates a client from `kubeconfig` or the pod's service account; returns it with the API server's URL.
pub(crate) async fn connect(config: &Config) -> Result<(Client, String), Problem> {
    let mut obstacle = None;
    let mut client_config = match &config.kubeconfig {
        Some(path) => {
            let file = Kubeconfig::read_from(path).map_err(|error| invalid_kubeconfig(&error))?;
            obstacle = check_named_files(&file).err();
            kube::Config::from_custom_kubeconfig(file, &KubeConfigOptions::default())
                .await
                .map_err(|error| {
                    obstacle
                        .take()
                        .unwrap_or_else(|| invalid_kubeconfig(&error))
                })?
        }
        None => kube::Config::incluster().map_err(|error| {
            Problem::new("service account", error_chain(&error))
                .with_remedy("run in a pod with a service account, or set \"kubeconfig\"")
        })?,
    };
    client_config.connect_timeout = Some(CONNECT_TIMEOUT);
    let server = client_config.cluster_url.to_string();
    let client = token_file::client(client_config)
        .map_err(|error| obstacle.unwrap_or_else(|| invalid_kubeconfig(&error)))?;
    Ok((client, server))
}

/// Checks the access to the certificates, the key and the token of the current context.
fn check_named_files(file: &Kubeconfig) -> Result<(), Problem> {
    let mut contexts = file.contexts.iter();
    let current = contexts.find(|named| Some(&named.name) == file.current_context.as_ref());
    let Some(context) = current.and_then(|named| named.context.as_ref()) else {
        return Ok(());
    };
    let authorities = file
        .clusters
        .iter()
        .filter(|named| named.name == context.cluster)
        .filter_map(|named| named.cluster.as_ref())
        .map(|cluster| &cluster.certificate_authority);
    let credentials = file
        .auth_infos
        .iter()
        .filter(|named| Some(&named.name) == context.user.as_ref())
        .filter_map(|named| named.auth_info.as_ref())
        .flat_map(|user| [&user.client_certificate, &user.client_key, &user.token_file]);
    authorities
        .chain(credentials)
        .flatten()
        .try_for_each(|path| access::check_readable("\"kubeconfig\"", path.as_ref()))
}

fn invalid_kubeconfig(error: &dyn std::error::Error) -> Problem {
    Problem::new("\"kubeconfig\"", error_chain(error))
}

/// A failed request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{problem}")]
pub(crate) struct ApiError {
    pub problem: Problem,
    /// Whether the API server rejects the request until the operator changes something. Otherwise it is unreachable.
    pub is_rejection: bool,
}

impl ApiError {
    /// Explains the failure of `verb` on `resource`.
    pub fn new(error: &kube::Error, verb: &str, resource: &str) -> Self {
        let request = format!("cannot {verb} {resource}");
        let problem = |cause: String| Problem::new("API server", format!("{request}: {cause}"));
        match error {
            kube::Error::Api(status) if status.code == 403 => Self {
                problem: problem(status.message.clone()).with_remedy(format!(
                    "grant the verb \"{verb}\" on \"{resource}\" (conf/kubernetes/base/rbac.yaml)"
                )),
                is_rejection: true,
            },
            kube::Error::Api(status) if status.code == 401 => Self {
                problem: problem(status.message.clone()).with_remedy(
                    "check that the service account's token, or that in \"kubeconfig\", is valid",
                ),
                is_rejection: true,
            },
            other => Self {
                problem: problem(error_chain(other)),
                is_rejection: matches!(other, kube::Error::Api(status)
                    if (400..500).contains(&status.code) && status.code != 429),
            },
        }
    }

    /// The API server is unreachable or does not answer.
    pub fn unreachable(cause: impl Into<String>) -> Self {
        Self {
            problem: Problem::new("API server", cause.into()),
            is_rejection: false,
        }
    }
}
