//! The requests that carry out a decision: a patch of the Service, and Events.

use itertools::Itertools;
use jiff::Timestamp;
use k8s_client::{ApiError, Client, ObjectEvent, Resource};
use node_api::Severity;
use serde_json::{Value, json};
use services::api::ApiService;
use tracing::{info, warn};

use super::allocator::{Change, Decision};
use super::service::{FINALIZER, RECORD};

const COMPONENT: &str = "heddle-controller";

/// A decision for one version of a Service.
pub struct Write {
    pub decision: Decision,
    pub uid: String,
    pub version: String,
}

impl Write {
    /// Patches the Service if there is a change, and records Events on it. The patch fails with a
    /// conflict if the Service's version has changed.
    pub async fn send(&self, client: &Client) -> Result<(), ApiError> {
        let Decision {
            key,
            change,
            problem,
        } = &self.decision;
        if let Some(change) = change {
            // The key of a Service is always `namespace/name`.
            let (namespace, name) = key.split_once('/').unwrap_or_default();
            client
                .patch_namespaced_status(ApiService::KIND, namespace, name, &self.patch(change))
                .await?;
        }
        if let Some(problem) = problem {
            warn!("Service {key}: {problem}");
            self.record_event(
                client,
                Severity::Warning,
                problem.reason(),
                &problem.to_string(),
            )
            .await?;
        }
        match change {
            Some(Change::Assign(addresses)) => {
                let message = format!("assigned {}", addresses.iter().join(" and "));
                info!("{message} to Service {key}");
                self.record_event(client, Severity::Ok, "IPAllocated", &message)
                    .await?;
            }
            Some(Change::Restore(_)) => info!("restored the addresses of Service {key}"),
            Some(Change::Release) => info!("released the addresses of Service {key}"),
            Some(Change::Disown) => {
                info!("another controller has replaced the addresses of Service {key}")
            }
            None => {}
        }
        Ok(())
    }

    /// Builds the strategic merge patch for a change. The `status` subresource also accepts
    /// metadata, so one patch updates addresses, annotation and finalizer atomically, without
    /// needing permission to change `spec`.
    fn patch(&self, change: &Change) -> Value {
        // In a merge patch, `null` removes a field. `Disown` leaves the status to the other
        // controller.
        let mut patch =
            json!({"metadata": {"resourceVersion": self.version, "annotations": {RECORD: null}}});
        if let Some(addresses) = change.addresses() {
            let ingress = addresses
                .iter()
                .map(|address| json!({"ip": address}))
                .collect_vec();
            patch["metadata"]["annotations"][RECORD] = addresses.iter().join(",").into();
            patch["metadata"]["finalizers"] = json!([FINALIZER]);
            patch["status"] = json!({"loadBalancer": {"ingress": ingress}});
        } else {
            patch["metadata"]["$deleteFromPrimitiveList/finalizers"] = json!([FINALIZER]);
        }
        if *change == Change::Release {
            patch["status"] = json!({"loadBalancer": {"ingress": null}});
        }
        patch
    }

    async fn record_event(
        &self,
        client: &Client,
        severity: Severity,
        reason: &str,
        message: &str,
    ) -> Result<(), ApiError> {
        let event = ObjectEvent {
            object: &self.decision.key,
            uid: &self.uid,
            // The time distinguishes the Events of one Service.
            id: Timestamp::now().as_nanosecond() as u64,
            severity,
            reason,
            message,
            component: COMPONENT,
        };
        client.record(event).await
    }
}
