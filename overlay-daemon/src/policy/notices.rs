//! Events for the ClusterNetworkPolicies that are not in force as written.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use k8s_client::{ApiError, Client, Resource};
use node_api::status::PolicyState;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::debug;

use super::objects::ApiClusterPolicy;
use crate::kube::notices::{self, Notice};

const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Keeps the Events on the ClusterNetworkPolicies in line with the problems in `state`.
pub(super) async fn run(
    client: &Client,
    state: watch::Receiver<Option<PolicyState>>,
) -> Infallible {
    let (sender, receiver) = watch::channel(BTreeSet::new());
    tokio::select! {
        never = publish_notices(client, state, sender) => never,
        never = notices::run(client.clone(), receiver) => never,
    }
}

/// Sends the notices to `out` whenever they change.
async fn publish_notices(
    client: &Client,
    mut state: watch::Receiver<Option<PolicyState>>,
    out: watch::Sender<BTreeSet<Notice>>,
) -> Infallible {
    let mut reported = Vec::new();
    loop {
        let changed = state
            .wait_for(|state| notices_without_uids(state.as_ref()) != reported)
            .await
            .map(|state| notices_without_uids(state.as_ref()));
        let Ok(current) = changed else {
            // The channel closes only when the daemon exits.
            return pending().await;
        };
        match with_uids(client, &current).await {
            Ok(complete) => {
                out.send_replace(complete);
                reported = current;
            }
            Err(error) => {
                debug!(%error, "cannot list the ClusterNetworkPolicies for their Events");
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Lists the policies, and adds their UIDs to the notices. `kubectl describe` finds Events by the UID, which the daemon
/// does not keep.
async fn with_uids(client: &Client, notices: &[Notice]) -> Result<BTreeSet<Notice>, ApiError> {
    let mut complete = BTreeSet::new();
    if notices.is_empty() {
        return Ok(complete);
    }
    let identify = |name, policy: Value| {
        let uid = policy["metadata"]["uid"].as_str().unwrap_or_default();
        for notice in notices.iter().filter(|notice| notice.object == name) {
            complete.insert(Notice {
                uid: uid.into(),
                ..notice.clone()
            });
        }
    };
    client.list(ApiClusterPolicy::KIND, identify).await?;
    Ok(complete)
}

/// A notice for each invalid rule of a ClusterNetworkPolicy, and for each such policy whose domain names do not work.
/// Their UIDs are empty.
fn notices_without_uids(state: Option<&PolicyState>) -> Vec<Notice> {
    let Some(state) = state else {
        return Vec::new();
    };
    let notice = |name: &str, reason, message| Notice {
        object: name.into(),
        uid: Box::default(),
        reason,
        message,
    };
    // Each problem is the text of a `PolicyProblem`: `POLICY: FIELD: REASON`. Those of NetworkPolicies lack the prefix,
    // and get no Event.
    let invalid = state.invalid.iter().filter_map(|problem| {
        problem
            .strip_prefix("ClusterNetworkPolicy/")?
            .split_once(": ")
    });
    let mut notices: Vec<_> = invalid
        .map(|(name, cause)| notice(name, "InvalidRule", cause.to_owned()))
        .collect();
    if let Some(cause) = &state.domain_problem {
        let message = format!(
            "domainNames allow nothing on the nodes that `kubectl heddle status` names: {cause}"
        );
        notices.extend(
            state
                .domain_policies
                .iter()
                .map(|name| notice(name, "DomainNamesUnavailable", message.clone())),
        );
    }
    notices
}
