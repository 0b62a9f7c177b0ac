//! An object as kubectl names it: `TYPE/NAME`.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::end::{Pod, Workload};

const POD: &str = "Pod";
const SERVICE: &str = "Service";
/// With their short names.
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
    /// That of `TYPE/NAMESPACE/NAME`.
    pub namespace: Option<String>,
    name: String,
}

/// A text has another form, or an unknown type.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "use TYPE/NAME or TYPE/NAMESPACE/NAME, with the type deploy, sts, ds, rs, job, cronjob, pod or svc"
)]
pub struct InvalidSubject;

impl Subject {
    /// Whether it creates pods.
    pub fn is_workload(&self) -> bool {
        self.kind != POD && !self.is_service()
    }

    pub(crate) fn is_service(&self) -> bool {
        self.kind == SERVICE
    }

    /// Whether it has the kind and the name of a workload.
    pub fn names(&self, workload: &Workload) -> bool {
        self.kind == *workload.kind && self.name == *workload.name
    }

    pub(crate) fn has_pod(&self, pod: &Pod) -> bool {
        self.namespace
            .as_deref()
            .is_none_or(|own| Some(own) == pod.namespace.as_deref())
            && (self.kind == POD && self.name == *pod.name
                || pod
                    .workload
                    .as_ref()
                    .is_some_and(|workload| self.names(workload)))
    }

    /// `key` is `namespace/name`.
    pub(crate) fn has_key(&self, key: &str) -> bool {
        key.split_once('/').is_some_and(|(namespace, name)| {
            name == self.name && self.namespace.as_ref().is_none_or(|own| own == namespace)
        })
    }
}

impl FromStr for Subject {
    type Err = InvalidSubject;

    /// `kubectl get -o name` adds the group to the type.
    fn from_str(text: &str) -> Result<Self, InvalidSubject> {
        let (word, rest) = text.split_once('/').ok_or(InvalidSubject)?;
        let word = word.split('.').next().unwrap_or(word);
        let (kind, _) = KINDS
            .into_iter()
            .find(|(kind, short)| {
                word == *short || kind.eq_ignore_ascii_case(word.trim_end_matches('s'))
            })
            .ok_or(InvalidSubject)?;
        let (namespace, name) = rest
            .split_once('/')
            .map_or((None, rest), |(namespace, name)| {
                (Some(namespace.to_owned()), name)
            });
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
        self.namespace
            .iter()
            .try_for_each(|namespace| write!(f, "{namespace}/"))?;
        f.write_str(&self.name)
    }
}
