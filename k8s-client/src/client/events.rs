//! Events on Services, which `kubectl describe` shows.

use jiff::Timestamp;
use model::Severity;
use serde_json::json;

use super::Client;
use crate::{ApiError, ErrorKind, Kind};

const EVENTS: Kind = Kind::new("/api/v1/events");

/// A `v1.Event` about a Service.
#[derive(Clone, Copy, Debug)]
pub struct ServiceEvent<'a> {
    /// `NAMESPACE/NAME` of the Service.
    pub service: &'a str,
    /// The UID of the Service.
    pub uid: &'a str,
    /// Of several Events with the same id, the server keeps the first.
    pub id: u64,
    /// Anything but `Ok` is a warning.
    pub severity: Severity,
    /// One word, such as `AllocationFailed`.
    pub reason: &'a str,
    /// The text for the owner of the Service.
    pub message: &'a str,
    /// The reporting program.
    pub component: &'a str,
}

impl Client {
    /// Creates an Event.
    ///
    /// # Errors
    /// The server is unreachable, or refuses the Event.
    pub async fn record(&self, event: ServiceEvent<'_>) -> Result<(), ApiError> {
        let (namespace, name) = event.service.split_once('/').unwrap_or_default();
        let time = format!("{:.0}", Timestamp::now());
        let kind = if event.severity == Severity::Ok {
            "Normal"
        } else {
            "Warning"
        };
        let object = json!({
            "metadata": {"name": format!("{name}.{:x}", event.id), "namespace": namespace},
            "involvedObject": {
                "apiVersion": "v1", "kind": "Service", "namespace": namespace, "name": name, "uid": event.uid,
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
