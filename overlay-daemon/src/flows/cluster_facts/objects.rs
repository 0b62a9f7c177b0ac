//! The fields that we read from workloads, Ingresses and Services.

use base::lenient;
use policy::{Labels, PortValue};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

#[derive(Deserialize)]
#[serde(bound = "Spec: DeserializeOwned + Default")]
pub struct Object<Spec> {
    #[serde(default, deserialize_with = "lenient::field")]
    pub spec: Spec,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct WorkloadSpec {
    /// Decoded separately, so that the log can say what is wrong with it.
    pub selector: Value,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct IngressSpec {
    #[serde(deserialize_with = "lenient::list")]
    pub rules: Vec<IngressRule>,
    #[serde(deserialize_with = "lenient::field")]
    pub default_backend: IngressBackend,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct IngressRule {
    #[serde(deserialize_with = "lenient::field")]
    pub http: HttpRule,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct HttpRule {
    #[serde(deserialize_with = "lenient::list")]
    pub paths: Vec<HttpPath>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct HttpPath {
    #[serde(deserialize_with = "lenient::field")]
    pub backend: IngressBackend,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct IngressBackend {
    /// `None` if the backend is another kind of resource.
    #[serde(deserialize_with = "lenient::field")]
    pub service: Option<ServiceBackend>,
}

#[derive(Debug, Deserialize)]
pub struct ServiceBackend {
    pub name: String,
    pub port: ServiceBackendPort,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct ServiceBackendPort {
    #[serde(deserialize_with = "lenient::field")]
    pub number: Option<i64>,
    #[serde(deserialize_with = "lenient::field")]
    pub name: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct ServiceSpec {
    #[serde(rename = "type", deserialize_with = "lenient::field")]
    pub kind: String,
    #[serde(rename = "externalIPs", deserialize_with = "lenient::list")]
    pub external_ips: Vec<String>,
    #[serde(deserialize_with = "lenient::field")]
    pub selector: Labels,
    #[serde(deserialize_with = "lenient::list")]
    pub ports: Vec<ServicePort>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServicePort {
    #[serde(deserialize_with = "lenient::field")]
    pub name: Option<String>,
    #[serde(deserialize_with = "lenient::field")]
    pub port: Option<i64>,
    #[serde(deserialize_with = "lenient::field")]
    pub target_port: Option<PortValue>,
}
