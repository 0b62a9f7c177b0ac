//! `GET /policy/surroundings`: lists workloads, Services and Ingresses once, for `heddle policy suggest`.

use std::collections::HashSet;
use std::net::SocketAddr;

use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router, extract};
use flows::{Entrance, Surroundings, Workload};
use k8s_client::{ApiError, Client, ErrorKind, Kind, Resource};
use policy::Labels;
use serde::Deserialize;
use serde_json::Value;
use services::api::{ApiService, ApiSlice};

use crate::core::State;
use crate::kube;

const WORKLOADS: [(&str, Kind); 3] = [
    ("Deployment", Kind::new("/apis/apps/v1/deployments")),
    ("StatefulSet", Kind::new("/apis/apps/v1/statefulsets")),
    ("DaemonSet", Kind::new("/apis/apps/v1/daemonsets")),
];
const INGRESSES: Kind = Kind::new("/apis/networking.k8s.io/v1/ingresses");

/// Namespace and name of a Service, and the number or name of a port.
type Backend = (String, Value, Value);

pub(super) fn router() -> Router<State> {
    Router::new().route("/policy/surroundings", get(respond))
}

async fn respond(
    extract::State(state): extract::State<State>,
) -> Result<Json<Surroundings>, StatusCode> {
    let client = kube::existing_client(&state).ok_or(StatusCode::SERVICE_UNAVAILABLE)?;
    let (mut found, mut backends, mut results) =
        (Surroundings::default(), HashSet::new(), Vec::new());
    for (kind, path) in WORKLOADS {
        results.push(
            list(&client, path, |namespace, name, spec| {
                let workload = Workload {
                    kind: kind.into(),
                    name: name.into(),
                };
                found.selectors.extend(
                    Deserialize::deserialize(&spec["selector"])
                        .map(|selector| (namespace.into(), workload, selector)),
                );
            })
            .await,
        );
    }
    results.push(
        list(&client, INGRESSES, |namespace, _, spec| {
            backends.extend(backends_of(namespace, spec))
        })
        .await,
    );
    results.push(
        list(&client, ApiService::KIND, |namespace, name, spec| {
            found
                .entrances
                .extend(entrances(namespace, name, spec, &backends))
        })
        .await,
    );
    results.push(
        client
            .get::<ApiSlice>(ApiSlice::KIND, "default", "kubernetes")
            .await
            .map(|slice| {
                let Some(slice) = slice.decode() else { return };
                for port in &slice.ports {
                    found.api_servers.extend(
                        slice
                            .endpoints
                            .iter()
                            .map(|endpoint| SocketAddr::new(endpoint.address, port.number)),
                    );
                }
            }),
    );
    let errors = results
        .into_iter()
        .filter_map(Result::err)
        .filter(|error| error.kind != ErrorKind::NotFound);
    found.problems = errors.map(|error| error.to_string()).collect();
    Ok(Json(found))
}

/// Passes namespace, name and specification of each object to `visit`.
async fn list(
    client: &Client,
    kind: Kind,
    mut visit: impl FnMut(&str, &str, &Value),
) -> Result<(), ApiError> {
    client
        .list(kind, |key, object: Value| {
            let (namespace, name) = key.split_once('/').unwrap_or_default();
            visit(namespace, name, &object["spec"]);
        })
        .await
}

fn backends_of(namespace: &str, ingress: &Value) -> impl Iterator<Item = Backend> {
    let paths = items(&ingress["rules"]).flat_map(|rule| items(&rule["http"]["paths"]));
    paths
        .map(|path| &path["backend"])
        .chain([&ingress["defaultBackend"]])
        .filter_map(move |backend| {
            let (name, port) = (&backend["service"]["name"], &backend["service"]["port"]);
            Some((
                namespace.to_owned(),
                name.clone(),
                port.get("number").or(port.get("name"))?.clone(),
            ))
        })
}

fn entrances(
    namespace: &str,
    name: &str,
    service: &Value,
    backends: &HashSet<Backend>,
) -> impl Iterator<Item = Entrance> {
    let is_external = matches!(service["type"].as_str(), Some("NodePort" | "LoadBalancer"))
        || items(&service["externalIPs"]).next().is_some();
    let has_ingress = move |port: &Value| {
        ["port", "name"]
            .iter()
            .any(|key| backends.contains(&(namespace.to_owned(), name.into(), port[key].clone())))
    };
    items(&service["ports"])
        .filter(move |port| is_external || has_ingress(port))
        .filter_map(move |port| {
            Some(Entrance {
                namespace: namespace.into(),
                labels: Labels::deserialize(&service["selector"])
                    .ok()
                    .filter(|labels| !labels.is_empty())?,
                port: Deserialize::deserialize(port.get("targetPort").unwrap_or(&port["port"]))
                    .ok()?,
                is_behind_ingress: !is_external,
            })
        })
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
