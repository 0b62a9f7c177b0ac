//! Events on Services and ClusterNetworkPolicies, which `kubectl describe` shows.

use jiff::Timestamp;
use node_api::Severity;
use serde_json::json;

use super::Client;
use crate::{ApiError, ErrorKind, Kind};

const EVENTS: Kind = Kind::new("/api/v1/events");

/// A `v1.Event`.
#[derive(Clone, Copy, Debug)]
pub struct ObjectEvent<'a> {
    /// `NAMESPACE/NAME` of a Service, or the name of a ClusterNetworkPolicy.
    pub object: &'a str,
    /// The UID of the object.
    pub uid: &'a str,
    /// Of several Events with the same id, the server keeps the first.
    pub id: u64,
    /// Anything but `Ok` is a warning.
    pub severity: Severity,
    /// One word, such as `AllocationFailed`.
    pub reason: &'a str,
    /// The text for the owner of the object.
    pub message: &'a str,
    /// The reporting program.
    pub component: &'a str,
}

impl Client {
    /// Creates an Event.
    ///
    /// # Errors
    /// The server is unreachable, or refuses the Event.
    pub async fn record(&self, event: ObjectEvent<'_>) -> Result<(), ApiError> {
        // The Events of objects without a namespace are in `default`.
        let (version, object_kind, own_namespace, name) = match event.object.split_once('/') {
            Some((namespace, name)) => ("v1", "Service", Some(namespace), name),
            None => (
                "policy.networking.k8s.io/v1alpha2",
                "ClusterNetworkPolicy",
                None,
                event.object,
            ),
        };
        let namespace = own_namespace.unwrap_or("default");
        let time = format!("{:.0}", Timestamp::now());
        let kind = if event.severity == Severity::Ok {
            "Normal"
        } else {
            "Warning"
        };
        let object = json!({
            "metadata": {"name": format!("{name}.{:x}", event.id), "namespace": namespace},
            "involvedObject": {
                "apiVersion": version, "kind": object_kind, "namespace": own_namespace, "name": name, "uid": event.uid,
            },
            "type": kind, "reason": event.reason, "message": event.message,
            "source": {"component": event.component}, "reportingComponent": event.component,
            "firstTimestamp": time, "lastTimestamp": time, "count": 1,
        });
        match self.create(EVENTS, namespace, &object).await {
            Err(error) if error.kind == ErrorKind::Conflict => Ok(()),
            result => result,
        }
    }
}
