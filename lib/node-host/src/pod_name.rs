//! The name of a pod that its runtime has passed in `CNI_ARGS`.

use std::fmt;

use cni::runtime::RuntimeConf;

/// `NAMESPACE/NAME` for Kubernetes, `NAME` for podman, and `NAMESPACE/JOB.GROUP` for Nomad.
#[derive(Debug, PartialEq, Eq)]
pub struct PodName<'a> {
    namespace: Option<&'a str>,
    /// The pod, container or job.
    name: &'a str,
    group: Option<&'a str>,
    /// The allocation of a job. All of them have the same name, whereas Kubernetes' sandboxes of the same name are one pod.
    allocation: Option<&'a str>,
}

impl<'a> PodName<'a> {
    /// `None` if the runtime has passed no name.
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

    /// The namespace of Kubernetes or Nomad.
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

    /// Whether `text` is this name, in which namespace and group are optional.
    pub fn matches(&self, text: &str) -> bool {
        let short = self
            .namespace
            .and_then(|namespace| text.strip_prefix(namespace)?.strip_prefix('/'));
        let mut rests = [Some(text), short]
            .into_iter()
            .filter_map(|text| text?.strip_prefix(self.name));
        rests.any(|rest| {
            rest.is_empty()
                || self
                    .group
                    .is_some_and(|group| rest.strip_prefix('.') == Some(group))
        })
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
