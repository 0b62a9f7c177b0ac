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
    pub uid: &'a str,
    /// If several Events have the same id, the server keeps only the first.
    pub id: u64,
    /// Anything but `Ok` is a warning.
    pub severity: Severity,
    /// One word, such as `AllocationFailed`.
    pub reason: &'a str,
    /// The text for the owner of the object.
    pub message: &'a str,
    /// The name of the component that reports the Event.
    pub component: &'a str,
}

/// The object that an Event is about.
struct InvolvedObject<'a> {
    api_version: &'static str,
    kind: &'static str,
    namespace: Option<&'a str>,
    name: &'a str,
}

impl<'a> InvolvedObject<'a> {
    /// Parses [`ObjectEvent::object`].
    fn parse(object: &'a str) -> Self {
        match object.split_once('/') {
            Some((namespace, name)) => Self {
                api_version: "v1",
                kind: "Service",
                namespace: Some(namespace),
                name,
            },
            None => Self {
                api_version: "policy.networking.k8s.io/v1alpha2",
                kind: "ClusterNetworkPolicy",
                namespace: None,
                name: object,
            },
        }
    }
}

impl Client {
    /// # Errors
    /// The server is unreachable, or refuses the Event.
    pub async fn record(&self, event: ObjectEvent<'_>) -> Result<(), ApiError> {
        // Events for cluster-scoped objects go in the `default` namespace.
        let involved = InvolvedObject::parse(event.object);
        let namespace = involved.namespace.unwrap_or("default");
        let time = format!("{:.0}", Timestamp::now());
        let kind = if event.severity == Severity::Ok {
            "Normal"
        } else {
            "Warning"
        };
        let object = json!({
            "metadata": {"name": format!("{}.{:x}", involved.name, event.id), "namespace": namespace},
            "involvedObject": {
                "apiVersion": involved.api_version, "kind": involved.kind,
                "namespace": involved.namespace, "name": involved.name, "uid": event.uid,
            },
            "type": kind, "reason": event.reason, "message": event.message,
            "source": {"component": event.component}, "reportingComponent": event.component,
            "firstTimestamp": time, "lastTimestamp": time, "count": 1,
        });
        match self.create(EVENTS, namespace, &object).await {
            // An Event with this id exists already.
            Err(error) if error.kind == ErrorKind::Conflict => Ok(()),
            result => result,
        }
    }
}
