//! A pod's name, as its runtime passed it in `CNI_ARGS`.

use std::fmt;

use cni::runtime::RuntimeConf;

/// `NAMESPACE/NAME` for Kubernetes, `NAME` for podman, and `NAMESPACE/JOB.GROUP` for Nomad.
#[derive(Debug, PartialEq, Eq)]
pub struct PodName<'a> {
    namespace: Option<&'a str>,
    /// The pod, container or job.
    name: &'a str,
    group: Option<&'a str>,
    /// The Nomad allocation, used only when comparing names. A job's allocations share a name but
    /// are different pods, whereas Kubernetes sandboxes with the same name are the same pod.
    allocation: Option<&'a str>,
}

impl<'a> PodName<'a> {
    /// Reads the name from an attachment's arguments; `None` if the runtime passed no name.
    pub fn of(attachment: &'a RuntimeConf) -> Option<Self> {
        let value = |key: &str| {
            let mut args = attachment.args.iter();
            let found = args.find(|(name, value)| name == key && !value.is_empty());
            found.map(|(_, value)| value.as_str())
        };
        Some(match value("NOMAD_JOB_ID") {
            Some(job) => Self {
                namespace: value("NOMAD_NAMESPACE"),
                name: job,
                group: value("NOMAD_GROUP_NAME"),
                allocation: Some(&attachment.attachment.container_id),
            },
            None => Self {
                namespace: value("K8S_POD_NAMESPACE"),
                name: value("K8S_POD_NAME")?,
                group: None,
                allocation: None,
            },
        })
    }

    /// The Kubernetes or Nomad namespace.
    pub fn namespace(&self) -> Option<&'a str> {
        self.namespace
    }

    /// `NAME` or `JOB.GROUP`.
    pub fn without_namespace(&self) -> String {
        match self.group {
            Some(group) => format!("{}.{group}", self.name),
            None => self.name.to_owned(),
        }
    }

    /// Whether `text` is this name, with or without the namespace, and with or without the group.
    pub fn matches(&self, text: &str) -> bool {
        let after_namespace = self
            .namespace
            .and_then(|namespace| text.strip_prefix(namespace)?.strip_prefix('/'));
        self.matches_unqualified(text)
            || after_namespace.is_some_and(|rest| self.matches_unqualified(rest))
    }

    /// Whether `text` is `NAME`, `JOB` or `JOB.GROUP`.
    fn matches_unqualified(&self, text: &str) -> bool {
        let Some(after_name) = text.strip_prefix(self.name) else {
            return false;
        };
        match after_name.strip_prefix('.') {
            Some(group) => self.group == Some(group),
            None => after_name.is_empty(),
        }
    }
}

impl fmt::Display for PodName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(namespace) = self.namespace {
            write!(f, "{namespace}/")?;
        }
        f.write_str(&self.without_namespace())
    }
}
