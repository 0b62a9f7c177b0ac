//! Which flows are listed.

use std::str::FromStr;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::end::Pod;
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
    /// The name of the client or the server, also as `NAMESPACE/NAME`. With `namespace`, the same end must have both.
    pub pod: Option<String>,
    /// The client or the server, their workload, or the Service.
    pub subject: Option<Subject>,
    /// For a cluster: the connections that are open now count as flows of this moment.
    pub open: bool,
    /// The port of the server or of the Service.
    pub port: Option<u16>,
    /// The last connection is not earlier.
    pub since: Option<Timestamp>,
    /// The first connection is not later.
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
    /// Whether the flow meets all conditions.
    pub fn matches(&self, flow: &Flow) -> bool {
        let service_port = flow.service.as_ref().map(|service| service.port);
        (!self.refused || flow.verdict == Verdict::Refused)
            && (self.port.is_none() || [flow.port, service_port].contains(&self.port))
            && self.since.is_none_or(|since| since <= flow.last)
            && self.until.is_none_or(|until| flow.first <= until)
            && self.matches_service(flow)
            && [&flow.client, &flow.server]
                .into_iter()
                .any(|end| self.matches_pod(end.pod.as_deref()))
    }

    fn matches_service(&self, flow: &Flow) -> bool {
        let key = flow
            .service
            .as_ref()
            .and_then(|service| service.name.as_deref());
        self.subject
            .as_ref()
            .filter(|subject| subject.is_service())
            .is_none_or(|subject| key.is_some_and(|key| subject.has_key(key)))
    }

    /// Whether an end with this pod meets the conditions for names.
    pub fn matches_pod(&self, pod: Option<&Pod>) -> bool {
        let namespace = pod.and_then(|pod| pod.namespace.as_deref());
        let is_named = |wanted: &str| {
            let short = namespace.and_then(|name| wanted.strip_prefix(name)?.strip_prefix('/'));
            pod.is_some_and(|pod| *pod.name == *short.unwrap_or(wanted))
        };
        (self.namespace.is_none() || self.namespace.as_deref() == namespace)
            && self.pod.as_deref().is_none_or(is_named)
            && self.subject.as_ref().is_none_or(|subject| {
                subject.is_service() || pod.is_some_and(|pod| subject.has_pod(pod))
            })
    }

    /// The query string of a URL, without `?`. [`str::parse`] reads it.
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
        let set = parameters.into_iter();
        form_urlencoded::Serializer::new(String::new())
            .extend_pairs(set.filter_map(|(key, value)| Some((key, value?))))
            .finish()
    }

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
