//! What would behave differently if Heddle replaced kube-proxy. It only reads from the API server.
//!
//! # Layout
//! - `kube_proxy`: the settings of kube-proxy; `daemon_set`: where they are
//! - `settings`: their comparison with Heddle's keys
//! - `objects`: the Services that Heddle would serve differently

mod daemon_set;
mod difference;
mod kube_proxy;
mod objects;
mod settings;
#[cfg(test)]
mod tests;

use base::Problem;
use serde::Serialize;
use serde_json::Value;
use services::Settings;

pub use self::difference::Difference;
pub use self::kube_proxy::KubeProxy;
use crate::cluster::Api;

/// The result of the check.
#[derive(Debug, Default, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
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
    config: Option<Settings>,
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
async fn installed_config(api: &Api, namespace: &str) -> Result<Settings, Problem> {
    const SUBJECT: &str = "the configuration of Heddle";
    let map = api
        .get::<Value>(&format!("/api/v1/namespaces/{namespace}/configmaps/heddle"))
        .await;
    let map = map
        .map_err(|error| Problem::new(SUBJECT, error))?
        .unwrap_or_default();
    toml::from_str(map["data"]["heddle.toml"].as_str().unwrap_or_default())
        .map_err(|error| Problem::new(SUBJECT, error.message()))
}
