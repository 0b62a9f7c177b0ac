//! Reports what would behave differently if Heddle replaced kube-proxy. The check only reads from
//! the API server.
//!
//! # Layout
//! - `kube_proxy`: kube-proxy's settings; `daemon_set`, `pod_template`: where to find them
//! - `settings`: compares them with Heddle's settings
//! - `objects`: the Services that Heddle would serve differently

mod daemon_set;
mod difference;
mod kube_proxy;
mod objects;
mod pod_template;
mod settings;
#[cfg(test)]
mod tests;

use base::Problem;
use serde::Serialize;
use serde_json::Value;
use services::Settings;

pub use self::difference::Difference;
pub use self::kube_proxy::KubeProxy;
use crate::cluster::{Api, Daemons, Error};

/// The result of the check.
#[derive(Debug, Default, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Report {
    /// What would change: first the differences caused by settings, then the differences for
    /// individual Services.
    pub differences: Vec<Difference>,
    /// The inputs that could not be read. If there are any, `differences` may be incomplete.
    pub unknown: Vec<String>,
}

/// Compares Heddle with kube-proxy. Heddle's settings come from `config`, or else from its
/// ConfigMap, which `namespace` can locate. kube-proxy's settings come from `proxy`, or else from the cluster.
pub async fn check(
    api: &Api,
    namespace: Option<&str>,
    config: Option<Settings>,
    proxy: Option<KubeProxy>,
) -> Report {
    let mut report = Report::default();
    let config = match config {
        Some(config) => config,
        None => {
            let installed = installed_config(api, namespace).await;
            // After a failure, the check continues with the defaults, and the report says that it
            // is incomplete.
            report.note_failure(installed).unwrap_or_default()
        }
    };
    let proxy = match proxy {
        Some(proxy) => Some(proxy),
        None => report.note_failure(KubeProxy::read(api).await),
    };
    if let Some(proxy) = proxy {
        report.differences = settings::differences(&proxy, &config);
    }
    match objects::Objects::read(api).await {
        Ok(objects) => report.differences.extend(objects.differences(&config)),
        Err(error) => report
            .unknown
            .push(Problem::new("Services", error).to_string()),
    }
    report
}

impl Report {
    /// Unwraps `result`, or records its problem in `unknown`.
    fn note_failure<T>(&mut self, result: Result<T, Problem>) -> Option<T> {
        match result {
            Ok(value) => Some(value),
            Err(problem) => {
                self.unknown.push(problem.to_string());
                None
            }
        }
    }
}

/// The settings in Heddle's ConfigMap, or the defaults if Heddle is not installed.
async fn installed_config(api: &Api, namespace: Option<&str>) -> Result<Settings, Problem> {
    const SUBJECT: &str = "the configuration of Heddle";
    let failed = |error| Problem::new(SUBJECT, error);
    let read = async |namespace: &str, name: &str| {
        let path = format!("/api/v1/namespaces/{namespace}/configmaps/{name}");
        api.get::<Value>(&path).await.map_err(failed)
    };
    // The usual names come first, because they need no permission for pods.
    let mut map = read(namespace.unwrap_or("heddle"), "heddle").await?;
    if map.is_none() {
        match Daemons::find(api.clone(), namespace).await {
            Ok(daemons) => {
                if let Some(name) = daemons.config_map().await.map_err(failed)? {
                    map = read(&daemons.namespace, &name).await?;
                }
            }
            Err(Error::NotInstalled(_)) => {}
            Err(error) => return Err(failed(error)),
        }
    }
    let text = map
        .as_ref()
        .and_then(|map| map["data"]["heddle.toml"].as_str());
    // An empty string parses to the defaults.
    toml::from_str(text.unwrap_or("")).map_err(|error| Problem::new(SUBJECT, error.message()))
}
