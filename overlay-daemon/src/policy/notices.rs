//! Events for the ClusterNetworkPolicies that are not in force as written.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use k8s_client::{Client, Resource};
use node_api::status::PolicyState;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::sleep;

use super::objects::ApiClusterPolicy;
use crate::kube::notices::{self, Notice};

const RETRY_DELAY: Duration = Duration::from_secs(30);

pub(super) async fn run(
    client: &Client,
    mut state: watch::Receiver<Option<PolicyState>>,
) -> Infallible {
    let (sender, receiver) = watch::channel(BTreeSet::new());
    let update = async {
        let mut reported = Vec::new();
        while let Ok(current) = state
            .wait_for(|state| without_uids(state.as_ref()) != reported)
            .await
            .map(|state| without_uids(state.as_ref()))
        {
            // `kubectl describe` finds Events by the UID, which the daemon does not keep.
            let mut complete = BTreeSet::new();
            let identify = |name, policy: Value| {
                let uid = policy["metadata"]["uid"].as_str().unwrap_or_default();
                complete.extend(current.iter().filter(|notice| notice.object == name).map(
                    |notice| Notice {
                        uid: uid.into(),
                        ..notice.clone()
                    },
                ));
            };
            if current.is_empty() || client.list(ApiClusterPolicy::KIND, identify).await.is_ok() {
                sender.send_replace(complete);
                reported = current;
            } else {
                sleep(RETRY_DELAY).await;
            }
        }
        pending().await
    };
    tokio::select! {
        never = update => never,
        never = notices::run(client.clone(), receiver) => never,
    }
}

fn without_uids(state: Option<&PolicyState>) -> Vec<Notice> {
    let Some(state) = state else {
        return Vec::new();
    };
    let notice = |name: &str, reason, message| Notice {
        object: name.into(),
        uid: Box::default(),
        reason,
        message,
    };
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
