//! Problems that the operator can act on.

/// An error that names the affected object, the cause and how to fix it.
///
/// A problem is the error type of operations whose failure is shown to the operator: in
/// `heddle status`, in an event, or when the daemon exits. It is displayed as one sentence,
/// `SUBJECT: CAUSE: REMEDY`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{subject}: {cause}{}", .remedy.as_ref().map(|remedy| format!(": {remedy}")).unwrap_or_default())]
pub struct Problem {
    /// The affected object: a node, an interface, a file, or a configuration key in quotes.
    pub subject: String,
    pub cause: String,
    /// What the operator can do about it; a command, if possible.
    pub remedy: Option<String>,
}

impl Problem {
    pub fn new(subject: impl ToString, cause: impl ToString) -> Self {
        Self {
            subject: subject.to_string(),
            cause: cause.to_string(),
            remedy: None,
        }
    }

    #[must_use]
    pub fn with_remedy(self, remedy: impl Into<String>) -> Self {
        Self {
            remedy: Some(remedy.into()),
            ..self
        }
    }
}

/// Why the daemon or the controller cannot start or continue.
#[derive(Debug, thiserror::Error)]
pub enum Fatal {
    /// The configuration conflicts with the network of this host.
    #[error("{0}")]
    Configuration(Problem),
    /// Something is missing on this host: privileges, a port, a kernel feature, disk space.
    #[error(transparent)]
    Host(#[from] Problem),
}

/// Joins the messages of an error and its sources with colons. Skips a source whose message is
/// already part of the text.
pub fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(next) = cause {
        let message = next.to_string();
        if !text.contains(&message) {
            text = format!("{text}: {message}");
        }
        cause = next.source();
    }
    text
}
