//! Failed requests, explained for the operator.

use std::fmt;
use std::time::Duration;

use jiff::Timestamp;
use node_api::Problem;

/// The state of a failing watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The error of the last attempt.
    pub error: ApiError,
    /// The time of the first error.
    pub since: Timestamp,
    /// The number of consecutive errors.
    pub attempts: u32,
}

/// A failed request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{problem}")]
pub struct ApiError {
    /// The request, the cause and the remedy.
    pub problem: Problem,
    pub kind: ErrorKind,
    /// The server's `Retry-After`, or zero.
    pub(super) retry_after: Duration,
    /// The replacement for an expired `continue` token.
    pub(super) next_token: Option<Box<str>>,
}

/// Why a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// No connection, no answer, an invalid answer, status 408 or 429, or a server error.
    Unreachable,
    /// Status 401.
    Unauthorized,
    /// Status 403.
    Forbidden,
    /// Status 404.
    NotFound,
    /// Status 409: the object already exists, or its resource version differs.
    Conflict,
    /// Status 410: the resource version or `continue` token is too old.
    Expired,
    /// Any other 4xx status.
    Invalid,
}

impl ApiError {
    /// Whether the API server will keep rejecting the request until the operator changes something.
    pub fn is_rejection(&self) -> bool {
        !matches!(
            self.kind,
            ErrorKind::Unreachable | ErrorKind::Conflict | ErrorKind::Expired
        )
    }
}

/// A request's RBAC verb and resource.
#[derive(Clone, Copy, Debug)]
pub(super) struct Action<'a> {
    pub verb: &'static str,
    pub resource: &'a str,
}

impl Action<'_> {
    /// The error for a server that did not answer, or whose answer is not a valid API response.
    pub fn unreachable(self, cause: impl fmt::Display) -> ApiError {
        let Self { verb, resource } = self;
        ApiError {
            problem: Problem::new("API server", format!("cannot {verb} {resource}: {cause}")),
            kind: ErrorKind::Unreachable,
            retry_after: Duration::ZERO,
            next_token: None,
        }
    }

    /// The error for an answer with an HTTP error status.
    pub fn refused(self, status: u16, message: &str) -> ApiError {
        let Self { verb, resource } = self;
        let mut error = self.unreachable(message);
        error.kind = match status {
            401 => ErrorKind::Unauthorized,
            403 => ErrorKind::Forbidden,
            404 => ErrorKind::NotFound,
            409 => ErrorKind::Conflict,
            410 => ErrorKind::Expired,
            // "Request Timeout" and "Too Many Requests" are transient.
            408 | 429 => ErrorKind::Unreachable,
            400..500 => ErrorKind::Invalid,
            _ => ErrorKind::Unreachable,
        };
        error.problem.remedy = match error.kind {
            ErrorKind::Unauthorized => Some(
                "check that the service account's token or the credentials in \"kubeconfig\" are valid, and that the server's URL has https://"
                    .into(),
            ),
            // An admission policy's message has its own remedy.
            ErrorKind::Forbidden if !message.contains("ValidatingAdmissionPolicy") => Some(format!(
                "grant the verb \"{verb}\" on \"{resource}\" (conf/kubernetes/base/rbac.yaml)"
            )),
            _ => None,
        };
        error
    }
}
