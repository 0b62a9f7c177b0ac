//! One entry in the takeover report.

use base::Severity;
use serde::Serialize;

/// One change of behaviour.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Difference {
    /// `error` if a Helm value or a change to the Service can remove the difference, otherwise
    /// `warning`.
    pub severity: Severity,
    /// A setting of kube-proxy, or a Service.
    pub subject: String,
    /// What changes.
    pub effect: String,
    /// The Helm option that removes the difference, or what else to do.
    pub remedy: String,
}

impl Difference {
    pub(super) fn error(
        subject: impl Into<String>,
        effect: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self {
            severity: Severity::Error,
            subject: subject.into(),
            effect: effect.into(),
            remedy: remedy.into(),
        }
    }

    pub(super) fn warning(subject: &str, effect: &str, remedy: &str) -> Self {
        Self {
            severity: Severity::Warning,
            ..Self::error(subject, effect, remedy)
        }
    }
}
