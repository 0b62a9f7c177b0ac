//! The HTTP routes: `POST /pods` for the plugin, and those below `/policy` for `heddle policy` and
//! the status page.

use std::net::IpAddr;
use std::sync::Arc;

use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router, extract};
use flows::{Objects, Pod};
use k8s_client::Resource;
use node_api::same_family;
use policy::Lookups;
use policy::description::Description;

use super::enforcer::Enforcer;
use super::input::PolicyInput;
use super::new_pod::AdmissionRequest;
use super::objects::{ApiPod, Watched};
use super::selection;
use super::store::WatchedObject;
use crate::core::State;
use crate::enforcement::SharedAnswerStore;
use crate::kube;
use crate::membership::Membership;

/// An HTTP status, and a message for the operator.
type Rejection = (StatusCode, String);

pub(super) fn router() -> Router<State> {
    Router::new()
        .route("/pods", post(admit))
        .route("/policy", get(describe))
        .route("/policy/lookups/{pod}", get(lookups))
        .route("/policy/objects", get(objects))
        .route("/policy/pods", get(pods))
}

/// Responds once the pod's policies and its egress address are applied.
async fn admit(
    extract::State(state): extract::State<State>,
    Json(request): Json<AdmissionRequest>,
) -> Result<StatusCode, Rejection> {
    let off =
        "NetworkPolicy: the policies for the pod are not applied: \"network_policy\" is false";
    let addresses = request.pod.addresses.clone();
    let enforcer = enforcer(&state).ok_or_else(|| unavailable(off.to_owned()))?;
    enforcer
        .admit(request)
        .await
        .map_err(|problem| unavailable(problem.to_string()))?;
    if enforcer.has_egress && !selection::wait_until_applied(&state).await {
        let cause = "the egress addresses are not applied: `heddle status` shows why";
        return Err(unavailable(cause.to_owned()));
    }
    // k3s's scripts leave the conflist behind, and the next cluster's pods use it while they wait
    // for the first daemon. Their addresses may then be from the old pod CIDR.
    let cidrs = state.watch::<Membership>().borrow().own_cidrs.clone();
    for address in addresses {
        if let Some(cidr) = same_family(&cidrs, address.into())
            && !cidr.contains(address)
        {
            return Err(unavailable(format!(
                "{address} is from an outdated conflist: this node's subnet is {cidr}"
            )));
        }
    }
    Ok(StatusCode::NO_CONTENT)
}

async fn describe(
    extract::State(state): extract::State<State>,
) -> Result<Json<Description>, StatusCode> {
    let enforcer = enforcer(&state).ok_or(StatusCode::NOT_FOUND)?;
    let description = enforcer.describe().await;
    description.map(Json).ok_or(StatusCode::SERVICE_UNAVAILABLE)
}

/// The DNS answers that a pod has received.
async fn lookups(
    extract::State(state): extract::State<State>,
    extract::Path(pod): extract::Path<IpAddr>,
) -> Json<Lookups> {
    Json(state.shared::<SharedAnswerStore>().lock().lookups(pod))
}

/// The namespaces, policies and nodes. If no cluster CIDRs are configured, all nodes' pod CIDRs are
/// used instead.
async fn objects(extract::State(state): extract::State<State>) -> Result<Json<Objects>, Rejection> {
    let enforcer = enforcer(&state).ok_or_else(not_enforced)?;
    let mut objects = enforcer
        .request(PolicyInput::Objects)
        .await
        .flatten()
        .ok_or_else(not_listed)?;
    if objects.pod_cidrs.is_empty() {
        let membership = state.watch::<Membership>();
        let membership = membership.borrow();
        let others = membership.nodes.iter().flat_map(|node| &node.pod_cidrs);
        objects.pod_cidrs = others.chain(&membership.own_cidrs).copied().collect();
    }
    Ok(Json(objects))
}

/// All pods in the cluster that use the pod network. We ask the API server, because the daemon may
/// be watching only its own node's pods.
async fn pods(extract::State(state): extract::State<State>) -> Result<Json<Vec<Pod>>, Rejection> {
    enforcer(&state).ok_or_else(not_enforced)?;
    let client = kube::existing_client(&state).ok_or_else(not_listed)?;
    let mut pods = Vec::new();
    let listed = client.list(ApiPod::KIND, |key, object: ApiPod| {
        // The node name only determines which pods are local, which doesn't matter here.
        if let WatchedObject::Pod { pod, workload, .. } = object.convert(&key, "")
            && !pod.is_host_network
        {
            pods.push(Pod {
                uid: pod.uid.clone(),
                namespace: Some(pod.namespace.clone()),
                name: pod.name.clone(),
                workload: workload.map(Arc::unwrap_or_clone),
                labels: pod.labels.clone(),
                ports: pod.ports.clone(),
            });
        }
    });
    listed
        .await
        .map_err(|error| unavailable(error.to_string()))?;
    Ok(Json(pods))
}

fn not_enforced() -> Rejection {
    let message = "this node does not enforce NetworkPolicies: with Kubernetes, set \"network_policy\" to true";
    (StatusCode::NOT_FOUND, message.to_owned())
}

fn not_listed() -> Rejection {
    unavailable(
        "the API server has not sent all policies and nodes yet: see heddle status".to_owned(),
    )
}

fn unavailable(message: String) -> Rejection {
    (StatusCode::SERVICE_UNAVAILABLE, message)
}

/// `None` if `network_policy` is off.
fn enforcer(state: &State) -> Option<Enforcer> {
    state.watch::<Option<Enforcer>>().borrow().clone()
}
