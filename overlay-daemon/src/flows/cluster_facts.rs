//! `GET /policy/surroundings`: lists workloads, Services and Ingresses once, for
//! `heddle policy suggest`.
//!
//! The *cluster facts* are what these objects declare but flows don't reveal. An *entrance* is
//! a pod port that clients outside the cluster can reach.

mod objects;

use std::collections::HashSet;
use std::net::SocketAddr;

use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router, extract};
use flows::{ClusterFacts, Entrance, Workload};
use k8s_client::{ApiError, Client, ErrorKind, Kind, Resource};
use policy::PortValue;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use services::api::{ApiService, ApiSlice};
use tracing::debug;

use self::objects::{IngressSpec, Object, ServicePort, ServiceSpec, WorkloadSpec};
use crate::core::State;
use crate::kube;

const WORKLOADS: [(&str, Kind); 3] = [
    ("Deployment", Kind::new("/apis/apps/v1/deployments")),
    ("StatefulSet", Kind::new("/apis/apps/v1/statefulsets")),
    ("DaemonSet", Kind::new("/apis/apps/v1/daemonsets")),
];
const INGRESSES: Kind = Kind::new("/apis/networking.k8s.io/v1/ingresses");

/// A Service port to which an Ingress sends requests.
#[derive(PartialEq, Eq, Hash)]
struct IngressTarget {
    namespace: String,
    service: String,
    /// The number or name of the Service's port.
    port: PortValue,
}

pub(super) fn router() -> Router<State> {
    Router::new().route("/policy/surroundings", get(respond))
}

/// Collects what it can. Failed requests are in [`ClusterFacts::problems`], except for kinds and
/// objects that do not exist.
async fn respond(
    extract::State(state): extract::State<State>,
) -> Result<Json<ClusterFacts>, StatusCode> {
    let client = kube::existing_client(&state).ok_or(StatusCode::SERVICE_UNAVAILABLE)?;
    let mut found = ClusterFacts::default();
    let mut results = Vec::new();
    for (kind, path) in WORKLOADS {
        results.push(add_selectors(&client, kind, path, &mut found).await);
    }
    let mut backends = HashSet::new();
    let ingresses = list(&client, INGRESSES, |namespace, _, spec| {
        backends.extend(backends_of(namespace, spec));
    });
    results.push(ingresses.await);
    let services = list(&client, ApiService::KIND, |namespace, name, spec| {
        let of_service = entrances(namespace, name, spec, &backends);
        found.entrances.extend(of_service);
    });
    results.push(services.await);
    results.push(add_api_servers(&client, &mut found).await);
    found.problems = results
        .into_iter()
        .filter_map(Result::err)
        .filter(|error| error.kind != ErrorKind::NotFound)
        .map(|error| error.to_string())
        .collect();
    Ok(Json(found))
}

/// Adds the pod selectors of the workloads of one kind.
async fn add_selectors(
    client: &Client,
    kind: &str,
    path: Kind,
    found: &mut ClusterFacts,
) -> Result<(), ApiError> {
    list(client, path, |namespace, name, spec: &WorkloadSpec| {
        let workload = Workload {
            kind: kind.into(),
            name: name.into(),
        };
        match Deserialize::deserialize(&spec.selector) {
            Ok(selector) => found.selectors.push((namespace.into(), workload, selector)),
            Err(error) => debug!(%error, namespace, name, "ignored the selector of a {kind}"),
        }
    })
    .await
}

/// Adds the endpoints of the Service `default/kubernetes`.
async fn add_api_servers(client: &Client, found: &mut ClusterFacts) -> Result<(), ApiError> {
    let slice = client
        .get::<ApiSlice>(ApiSlice::KIND, "default", "kubernetes")
        .await?;
    // A slice without IP addresses or without a Service lists no API servers.
    let Some(slice) = slice.decode() else {
        return Ok(());
    };
    for port in &slice.ports {
        for endpoint in slice.endpoints.iter() {
            found
                .api_servers
                .push(SocketAddr::new(endpoint.address, port.number));
        }
    }
    Ok(())
}

/// Passes each object's namespace, name and spec to `visit`.
async fn list<Spec: DeserializeOwned + Default>(
    client: &Client,
    kind: Kind,
    mut visit: impl FnMut(&str, &str, &Spec),
) -> Result<(), ApiError> {
    client
        .list(kind, |key, object: Object<Spec>| {
            let (namespace, name) = key.split_once('/').unwrap_or_default();
            visit(namespace, name, &object.spec);
        })
        .await
}

/// The backends in an Ingress's rules, plus its default backend.
fn backends_of(namespace: &str, ingress: &IngressSpec) -> impl Iterator<Item = IngressTarget> {
    let paths = ingress.rules.iter().flat_map(|rule| &rule.http.paths);
    paths
        .map(|path| &path.backend)
        .chain([&ingress.default_backend])
        .filter_map(move |backend| {
            let service = backend.service.as_ref()?;
            let number = service.port.number.map(PortValue::Number);
            let name = service.port.name.clone().map(PortValue::Name);
            Some(IngressTarget {
                namespace: namespace.to_owned(),
                service: service.name.clone(),
                port: number.or(name)?,
            })
        })
}

/// The Service ports through which outside traffic reaches pods: every port if the Service is
/// external, otherwise only the ports that an Ingress uses as backends.
fn entrances(
    namespace: &str,
    name: &str,
    service: &ServiceSpec,
    backends: &HashSet<IngressTarget>,
) -> Vec<Entrance> {
    // A Service without a selector has no pods of its own.
    if service.selector.is_empty() {
        return Vec::new();
    }
    let is_external = matches!(service.kind.as_str(), "NodePort" | "LoadBalancer")
        || !service.external_ips.is_empty();
    let is_backend = |port: PortValue| {
        backends.contains(&IngressTarget {
            namespace: namespace.to_owned(),
            service: name.to_owned(),
            port,
        })
    };
    let has_ingress = |port: &ServicePort| {
        port.port.map(PortValue::Number).is_some_and(is_backend)
            || port
                .name
                .clone()
                .map(PortValue::Name)
                .is_some_and(is_backend)
    };
    let ports = service.ports.iter();
    ports
        .filter(|port| is_external || has_ingress(port))
        .filter_map(|port| {
            let own_port = port.port.map(PortValue::Number);
            Some(Entrance {
                namespace: namespace.into(),
                labels: service.selector.clone(),
                port: port.target_port.clone().or(own_port)?,
                is_behind_ingress: !is_external,
            })
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn entrances_are_external_ports_and_backends_of_an_ingress() {
        let backend = |port| json!({"service": {"name": "web", "port": port}});
        let paths =
            json!([{"backend": {"resource": {}}}, {"backend": backend(json!({"number": 80}))}]);
        let ingress = json!({
            "rules": [{"http": null}, {"http": {"paths": paths}}],
            "defaultBackend": backend(json!({"name": "admin"})),
        });
        let ingress = IngressSpec::deserialize(ingress).unwrap();
        let backends: HashSet<_> = backends_of("shop", &ingress).collect();
        let ports = json!([{"port": 80, "targetPort": "http"}, {"name": "admin", "port": 81}, {"port": 82}]);
        for (external_ips, expected) in [
            (json!(null), json!(["http", 81])),
            (json!(["192.0.2.1"]), json!(["http", 81, 82])),
        ] {
            let service =
                json!({"selector": {"app": "web"}, "ports": ports, "externalIPs": external_ips});
            let service = ServiceSpec::deserialize(service).unwrap();
            let found = entrances("shop", "web", &service, &backends);
            let targets: Vec<_> = found.iter().map(|entrance| &entrance.port).collect();
            assert_eq!(json!(targets), expected);
        }
    }
}
