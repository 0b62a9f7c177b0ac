//! An object as kubectl names it: `TYPE/NAME`.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::end::{Pod, Workload};

const POD: &str = "Pod";
const SERVICE: &str = "Service";
/// The supported kinds, with their kubectl short names.
const KINDS: [(&str, &str); 8] = [
    (POD, "po"),
    (SERVICE, "svc"),
    ("Deployment", "deploy"),
    ("StatefulSet", "sts"),
    ("DaemonSet", "ds"),
    ("ReplicaSet", "rs"),
    ("Job", "job"),
    ("CronJob", "cj"),
];

/// A pod, a workload or a Service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subject {
    kind: String,
    /// The namespace in `TYPE/NAMESPACE/NAME`.
    pub namespace: Option<String>,
    name: String,
}

/// The text is malformed or names an unknown type.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "use TYPE/NAME or TYPE/NAMESPACE/NAME, with the type deploy, sts, ds, rs, job, cronjob, pod or svc"
)]
pub struct InvalidSubject;

impl Subject {
    /// Whether the object creates pods.
    pub fn is_workload(&self) -> bool {
        self.kind != POD && !self.is_service()
    }

    pub(crate) fn is_service(&self) -> bool {
        self.kind == SERVICE
    }

    /// Whether this subject has the same kind and name as `workload`.
    pub fn names(&self, workload: &Workload) -> bool {
        self.kind == *workload.kind && self.name == *workload.name
    }

    /// Whether the object is this pod, or its workload.
    pub(crate) fn has_pod(&self, pod: &Pod) -> bool {
        let has_namespace =
            self.namespace.is_none() || self.namespace.as_deref() == pod.namespace.as_deref();
        let is_the_pod = self.kind == POD && self.name == *pod.name;
        let is_its_workload = pod
            .workload
            .as_ref()
            .is_some_and(|workload| self.names(workload));
        has_namespace && (is_the_pod || is_its_workload)
    }

    /// Whether this subject matches a `namespace/name` key. A subject without a namespace matches
    /// any namespace.
    pub(crate) fn has_key(&self, key: &str) -> bool {
        key.split_once('/').is_some_and(|(namespace, name)| {
            name == self.name && self.namespace.as_ref().is_none_or(|own| own == namespace)
        })
    }
}

impl FromStr for Subject {
    type Err = InvalidSubject;

    /// Reads `TYPE/NAME` or `TYPE/NAMESPACE/NAME`. The type is a short name, or a kind in singular
    /// or plural.
    fn from_str(text: &str) -> Result<Self, InvalidSubject> {
        let (type_with_group, rest) = text.split_once('/').ok_or(InvalidSubject)?;
        // `kubectl get -o name` adds the group to the type, as in `deployment.apps`.
        let word = type_with_group
            .split_once('.')
            .map_or(type_with_group, |(word, _)| word);
        // No supported kind ends with an `s` in the singular.
        let singular = word.trim_end_matches('s');
        let (kind, _) = KINDS
            .into_iter()
            .find(|(kind, short)| word == *short || kind.eq_ignore_ascii_case(singular))
            .ok_or(InvalidSubject)?;
        let (namespace, name) = match rest.split_once('/') {
            Some((namespace, name)) => (Some(namespace.to_owned()), name),
            None => (None, rest),
        };
        Ok(Self {
            kind: kind.into(),
            namespace,
            name: name.into(),
        })
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/", self.kind.to_lowercase())?;
        if let Some(namespace) = &self.namespace {
            write!(f, "{namespace}/")?;
        }
        f.write_str(&self.name)
    }
}
