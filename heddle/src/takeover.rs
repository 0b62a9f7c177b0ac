//! What would behave differently if Heddle replaced kube-proxy. It only reads from the API server.
//!
//! # Layout
//! - `kube_proxy`: the settings of kube-proxy, from its ConfigMap or its flags
//! - `settings`: their comparison with Heddle's keys
//! - `objects`: the Services that Heddle would serve differently

mod difference;
mod kube_proxy;
mod objects;
mod settings;
#[cfg(test)]
mod tests;

use model::Problem;
use model::config::Config;
use serde::Serialize;
use serde_json::Value;

pub use self::difference::Difference;
pub use self::kube_proxy::KubeProxy;
use crate::kubectl::Api;

/// The keys on which the result depends. The others may be those of another version of Heddle.
const KEYS: [&str; 7] = [
    "api_servers",
    "cluster_cidrs",
    "conntrack",
    "external_ip_ranges",
    "max_service_elements",
    "max_service_elements_per_namespace",
    "node_port_addresses",
];

/// The result of the check.
#[derive(Debug, Default, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Report {
    /// Those of the settings, then those of Services.
    pub differences: Vec<Difference>,
    /// What could not be read, so that differences may be missing.
    pub unknown: Vec<String>,
}

/// Compares Heddle, with `config` or else that of its ConfigMap in `namespace`, with `proxy` or else the cluster's kube-proxy.
pub async fn check(
    api: &Api,
    namespace: &str,
    config: Option<Config>,
    proxy: Option<KubeProxy>,
) -> Report {
    let mut report = Report::default();
    let config = match config {
        Some(config) => config,
        None => report
            .known(installed_config(api, namespace).await)
            .unwrap_or_default(),
    };
    let proxy = match proxy {
        Some(proxy) => Some(proxy),
        None => report.known(KubeProxy::read(api).await),
    };
    if let Some(proxy) = proxy {
        report.differences = settings::differences(&proxy, &config);
    }
    let objects = objects::Objects::read(api)
        .await
        .map_err(|error| Problem::new("Services", error));
    if let Some(objects) = report.known(objects) {
        report.differences.extend(objects.differences(&config));
    }
    report
}

impl Report {
    fn known<T>(&mut self, result: Result<T, Problem>) -> Option<T> {
        result
            .map_err(|problem| self.unknown.push(problem.to_string()))
            .ok()
    }
}

/// The defaults if Heddle is not installed.
async fn installed_config(api: &Api, namespace: &str) -> Result<Config, Problem> {
    const SUBJECT: &str = "the configuration of Heddle";
    let map = api
        .get::<Value>(&format!("/api/v1/namespaces/{namespace}/configmaps/heddle"))
        .await;
    let map = map
        .map_err(|error| Problem::new(SUBJECT, error))?
        .unwrap_or_default();
    let invalid = |error: toml::de::Error| Problem::new(SUBJECT, error.message());
    let mut table: toml::Table = map["data"]["heddle.toml"]
        .as_str()
        .unwrap_or_default()
        .parse()
        .map_err(invalid)?;
    table.retain(|key, _| KEYS.contains(&key));
    table.try_into().map_err(invalid)
}
