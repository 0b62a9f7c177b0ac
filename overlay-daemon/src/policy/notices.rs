//! Kubernetes Events for ClusterNetworkPolicies that cannot be enforced as written.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use base::lenient;
use k8s_client::{ApiError, Client, Resource};
use node_api::status::PolicyState;
use policy::{PolicyName, PolicyProblem};
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::debug;

use super::objects::ApiClusterPolicy;
use crate::kube::notices::{self, Notice};

const RETRY_DELAY: Duration = Duration::from_secs(30);

/// One notice per invalid ClusterNetworkPolicy rule, and one per ClusterNetworkPolicy whose domain
/// names don't work. The UIDs are not filled in yet.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct PolicyNotices(pub Vec<Notice>);

impl PolicyNotices {
    pub fn new<'a>(problems: impl Iterator<Item = &'a PolicyProblem>, state: &PolicyState) -> Self {
        let notice = |name: &str, reason, message| Notice {
            object: name.into(),
            uid: Box::default(),
            reason,
            message,
        };
        let mut notices = Vec::new();
        for problem in problems {
            if let PolicyName::Cluster(name) = &problem.policy {
                let message = format!("{}: {}", problem.field, problem.reason);
                notices.push(notice(name, "InvalidRule", message));
            }
        }
        if let Some(cause) = &state.domain_problem {
            let message = format!(
                "domainNames allow nothing on the nodes that `kubectl heddle status` names: {cause}"
            );
            for name in &state.domain_policies {
                notices.push(notice(name, "DomainNamesUnavailable", message.clone()));
            }
        }
        Self(notices)
    }
}

/// Keeps the Events on the ClusterNetworkPolicies in line with `wanted`.
pub(super) async fn run(client: &Client, wanted: watch::Receiver<PolicyNotices>) -> Infallible {
    let (sender, receiver) = watch::channel(BTreeSet::new());
    tokio::select! {
        never = publish_notices(client, wanted, sender) => never,
        never = notices::run(client.clone(), receiver) => never,
    }
}

/// Sends the notices to `out` whenever they change.
async fn publish_notices(
    client: &Client,
    mut wanted: watch::Receiver<PolicyNotices>,
    out: watch::Sender<BTreeSet<Notice>>,
) -> Infallible {
    let mut reported = PolicyNotices::default();
    loop {
        let changed = wanted
            .wait_for(|notices| *notices != reported)
            .await
            .map(|notices| notices.clone());
        let Ok(current) = changed else {
            // The channel closes only when the daemon exits.
            match pending::<Infallible>().await {}
        };
        match with_uids(client, &current.0).await {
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

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ListedPolicy {
    #[serde(deserialize_with = "lenient::field")]
    metadata: Metadata,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Metadata {
    #[serde(deserialize_with = "lenient::field")]
    uid: String,
}

/// Lists the policies, and adds their UIDs to the notices. `kubectl describe` finds Events by the
/// UID, which the daemon does not keep.
async fn with_uids(client: &Client, notices: &[Notice]) -> Result<BTreeSet<Notice>, ApiError> {
    let mut complete = BTreeSet::new();
    if notices.is_empty() {
        return Ok(complete);
    }
    let identify = |name, policy: ListedPolicy| {
        let uid = policy.metadata.uid.as_str();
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
