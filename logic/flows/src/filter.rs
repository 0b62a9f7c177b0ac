//! Which flows are listed.

use std::str::FromStr;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::end::{End, Pod};
use crate::flow::{Flow, Verdict};
use crate::subject::Subject;

/// A flow must meet all conditions that are set. The default matches all flows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Filter {
    /// Only refused connections.
    pub refused: bool,
    /// The namespace of the client or the server.
    pub namespace: Option<String>,
    /// The pod name of the client or server, as `NAME` or `NAMESPACE/NAME`. If `namespace` is also
    /// set, the same end must match both.
    pub pod: Option<String>,
    /// The client or the server, their workload, or the Service.
    pub subject: Option<Subject>,
    /// For a cluster-wide listing: also include currently open connections, as flows at the current
    /// time.
    pub open: bool,
    /// The port of the server or of the Service.
    pub port: Option<u16>,
    /// Only flows whose last connection is at or after this time.
    pub since: Option<Timestamp>,
    /// Only flows whose first connection is at or before this time.
    pub until: Option<Timestamp>,
}

/// A parameter of a query string that is unknown or has an invalid value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the filter {key:?} = {value:?} is invalid: use refused=true, namespace=NAME, pod=NAME, subject=TYPE/NAME, open=true, port=NUMBER, since=TIME or until=TIME, with a time like 2030-01-31T12:00:00Z"
)]
pub struct InvalidFilter {
    key: String,
    value: String,
}

impl Filter {
    pub fn matches(&self, flow: &Flow) -> bool {
        let service_port = flow.service.as_ref().map(|service| service.port);
        let has_verdict = !self.refused || flow.verdict == Verdict::Refused;
        let has_port = self.port.is_none() || self.port == flow.port || self.port == service_port;
        let is_in_period = self.since.is_none_or(|since| since <= flow.last)
            && self.until.is_none_or(|until| flow.first <= until);
        let is_wanted = |end: &End| self.matches_pod(end.pod.as_deref());
        has_verdict
            && has_port
            && is_in_period
            && self.matches_service(flow)
            && (is_wanted(&flow.client) || is_wanted(&flow.server))
    }

    /// Whether the flow went through the Service that `subject` names. True if `subject` is not a
    /// Service.
    fn matches_service(&self, flow: &Flow) -> bool {
        let Some(subject) = self.subject.as_ref().filter(|subject| subject.is_service()) else {
            return true;
        };
        let key = flow
            .service
            .as_ref()
            .and_then(|service| service.name.as_deref());
        key.is_some_and(|key| subject.has_key(key))
    }

    /// Whether an end with this pod meets the conditions `namespace`, `pod` and `subject`.
    pub fn matches_pod(&self, pod: Option<&Pod>) -> bool {
        let namespace = pod.and_then(|pod| pod.namespace.as_deref());
        let has_namespace = self.namespace.is_none() || self.namespace.as_deref() == namespace;
        let has_name = self
            .pod
            .as_deref()
            .is_none_or(|wanted| pod.is_some_and(|pod| is_named(pod, wanted)));
        // A Service is a condition for the flow, and not for one of its ends.
        let is_subject = self.subject.as_ref().is_none_or(|subject| {
            subject.is_service() || pod.is_some_and(|pod| subject.has_pod(pod))
        });
        has_namespace && has_name && is_subject
    }

    /// The filter as a URL query string, without the `?`. [`str::parse`] is the inverse.
    pub fn to_query(&self) -> String {
        let parameters = [
            ("refused", self.refused.then(|| "true".to_owned())),
            ("namespace", self.namespace.clone()),
            ("pod", self.pod.clone()),
            ("subject", self.subject.as_ref().map(ToString::to_string)),
            ("open", self.open.then(|| "true".to_owned())),
            ("port", self.port.map(|port| port.to_string())),
            ("since", self.since.map(|time| time.to_string())),
            ("until", self.until.map(|time| time.to_string())),
        ];
        let mut query = form_urlencoded::Serializer::new(String::new());
        for (key, value) in parameters {
            if let Some(value) = value {
                query.append_pair(key, &value);
            }
        }
        query.finish()
    }

    /// Sets the condition for one query parameter; `None` if the key is unknown or the value is
    /// invalid. The caller's error lists the accepted forms, which is more helpful than a parse
    /// error.
    fn set(&mut self, key: &str, value: &str) -> Option<()> {
        match key {
            "refused" => self.refused = value.parse().ok()?,
            "namespace" => self.namespace = Some(value.to_owned()),
            "pod" => self.pod = Some(value.to_owned()),
            "subject" => self.subject = Some(value.parse().ok()?),
            "open" => self.open = value.parse().ok()?,
            "port" => self.port = Some(value.parse().ok()?),
            "since" => self.since = Some(value.parse().ok()?),
            "until" => self.until = Some(value.parse().ok()?),
            _ => return None,
        }
        Some(())
    }
}

/// Whether `wanted` is the pod's `NAME` or `NAMESPACE/NAME`.
fn is_named(pod: &Pod, wanted: &str) -> bool {
    let namespace = pod.namespace.as_deref();
    let without_namespace =
        namespace.and_then(|namespace| wanted.strip_prefix(namespace)?.strip_prefix('/'));
    *pod.name == *without_namespace.unwrap_or(wanted)
}

impl FromStr for Filter {
    type Err = InvalidFilter;

    fn from_str(query: &str) -> Result<Self, InvalidFilter> {
        let mut filter = Self::default();
        for (key, value) in form_urlencoded::parse(query.as_bytes()) {
            filter.set(&key, &value).ok_or_else(|| InvalidFilter {
                key: key.into_owned(),
                value: value.into_owned(),
            })?;
        }
        Ok(filter)
    }
}
