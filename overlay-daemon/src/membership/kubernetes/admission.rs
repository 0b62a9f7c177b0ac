//! Tests whether the admission policy restricts this daemon's account. The policy recognises the
//! account by its name, which kustomize can change.

use axum::{Json, extract};
use k8s_client::{ApiError, Client, Kind};
use serde::Deserialize;
use serde_json::json;

use super::api::KubeNode;
use crate::core::State;
use crate::kube;

const POLICIES: Kind =
    Kind::new("/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies");
/// A part of the policy's name, which can have a prefix or a suffix.
const NAME: &str = "heddle-own-node";

#[derive(Deserialize)]
struct Policy {
    metadata: Metadata,
}

#[derive(Deserialize)]
struct Metadata {
    name: String,
}

/// Responds with the name of Heddle's policy if it exists but lets this account pass, and otherwise
/// with `null`. The test leaves a denial in the audit log, so it runs only on request.
pub(in crate::membership) async fn ineffective_policy(
    extract::State(state): extract::State<State>,
) -> Json<Option<String>> {
    let Some(client) = kube::existing_client(&state) else {
        return Json(None);
    };
    // An effective policy causes an error too.
    let accepted = try_forbidden_change(&client, state.node()).await;
    Json(accepted.ok().flatten())
}

/// If the policy exists, makes a dry run of a change that it forbids, and returns its name.
async fn try_forbidden_change(client: &Client, node: &str) -> Result<Option<String>, ApiError> {
    let mut found = None;
    let examine = |_, policy: Policy| {
        if policy.metadata.name.contains(NAME) {
            found = Some(policy.metadata.name);
        }
    };
    client.list(POLICIES, examine).await?;
    if found.is_some() {
        let patch = json!({"metadata": {"labels": {"heddle.dev/dry-run": ""}}});
        client.try_status_patch::<KubeNode>(node, &patch).await?;
    }
    Ok(found)
}
