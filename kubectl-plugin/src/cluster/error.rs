//! Why a command cannot run on a node.

use std::io;
use std::time::Duration;

use base::error_chain;
use hyper::StatusCode;
use tower::BoxError;

use super::objects::Status;

/// An error in `kubectl heddle` itself, as opposed to the failure of a remote command.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The API server's message names the user, verb and resource, or the admission rule.
    #[error("{0}: conf/kubernetes/kubectl-roles.yaml grants the required permissions")]
    Forbidden(String),
    #[error("the API server rejects the credentials of the kubeconfig: log in again")]
    Unauthorized,
    #[error("{0}")]
    NotFound(String),
    /// Any other failure of a request.
    #[error("the request to the API server failed: {0}")]
    Request(String),
    #[error("the API server or the node has not responded within {} seconds", .0.as_secs())]
    Timeout(Duration),
    #[error("cannot decode a response: {0}")]
    Decode(#[from] serde_json::Error),
    #[error(
        "there are no pods of Heddle's DaemonSet in {0}: check the context, or use --heddle-namespace"
    )]
    NotInstalled(String),
    #[error("Heddle's DaemonSet exists in the namespaces {0}: select one with --heddle-namespace")]
    SeveralInstallations(String),
    #[error("no pod of Heddle's DaemonSet is on a node {0:?}: use a name from `kubectl get nodes`")]
    NoDaemon(String),
    #[error(
        "the daemon on {node} is not running ({reason}): see `kubectl heddle doctor --privileged --node {node}`"
    )]
    NotRunning {
        node: String,
        /// The state of the container.
        reason: String,
    },
    #[error("the privileged pod on {node} has not started with the image {image}: {reason}")]
    HostPod {
        node: String,
        /// The image of the daemon.
        image: String,
        /// The state of the pod.
        reason: String,
    },
    /// The command did not start, or we don't know how it ended.
    #[error("the command on the node failed: {0}")]
    Process(String),
    /// A local stream or socket failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(
        "{0:?} is not a pod, Service or address: use NAME, NAMESPACE/NAME, pod/NAME, svc/NAME, deploy/NAME or an IP address"
    )]
    InvalidEnd(String),
    #[error("there is no {kind} {name} in the namespace {namespace}: select another one with -n")]
    UnknownEnd {
        /// "pod", "Service", or both.
        kind: &'static str,
        namespace: String,
        name: String,
    },
    #[error("{0} has no address, because it is not running or has no ready endpoint")]
    NoAddress(String),
    #[error("{0} is not on any node of this cluster: use a pod, or the address of a pod or a node")]
    NoNode(String),
}

impl Error {
    /// Builds the error for an unsuccessful response. The body is either a Status or plain text
    /// from a proxy.
    pub(super) fn of_response(status: StatusCode, body: &[u8]) -> Self {
        // If the body is not JSON, it is used as text below.
        let document: Status = serde_json::from_slice(body).unwrap_or_default();
        let message = match document.message {
            Some(message) => message,
            None if body.trim_ascii().is_empty() => status.to_string(),
            None => String::from_utf8_lossy(body.trim_ascii()).into_owned(),
        };
        match status {
            StatusCode::UNAUTHORIZED => Self::Unauthorized,
            StatusCode::FORBIDDEN => Self::Forbidden(message),
            StatusCode::NOT_FOUND => Self::NotFound(message),
            _ => Self::Request(message),
        }
    }

    /// Builds the error for a request that did not get a complete response.
    pub(super) fn of_transport(error: impl Into<BoxError>) -> Self {
        Self::Request(error_chain(&*error.into()))
    }
}
