//! Why a command cannot run on a node.

use std::io;
use std::time::Duration;

use base::error_chain;
use hyper::StatusCode;
use serde_json::Value;
use tower::BoxError;

/// An error of `kubectl heddle` itself, as opposed to the failure of a remote command.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The message of the API server names user, verb and resource, or the admission rule.
    #[error("{0}: conf/kubernetes/kubectl-roles.yaml has the required rights")]
    Forbidden(String),
    /// The credentials are invalid.
    #[error("the API server rejects the credentials of the kubeconfig: log in again")]
    Unauthorized,
    /// There is no such object.
    #[error("{0}")]
    NotFound(String),
    /// Any other failure of a request.
    #[error("the request to the API server failed: {0}")]
    Request(String),
    /// There is no response.
    #[error("the API server or the node has not responded within {} seconds", .0.as_secs())]
    Timeout(Duration),
    /// A response is not the expected document.
    #[error("cannot decode a response: {0}")]
    Decode(#[from] serde_json::Error),
    /// The DaemonSet has no pods.
    #[error(
        "there are no pods of Heddle's DaemonSet in {0}: check the context, or use --heddle-namespace"
    )]
    NotInstalled(String),
    /// Several namespaces have such a DaemonSet.
    #[error("Heddle's DaemonSet exists in the namespaces {0}: select one with --heddle-namespace")]
    SeveralInstallations(String),
    /// The DaemonSet has no pod on a node.
    #[error("no pod of Heddle's DaemonSet is on a node {0:?}: use a name of `kubectl get nodes`")]
    NoDaemon(String),
    /// The daemon's container does not run.
    #[error(
        "the daemon on {node} does not run ({reason}): see `kubectl heddle doctor --privileged --node {node}`"
    )]
    NotRunning {
        /// The name of the node.
        node: String,
        /// The state of the container.
        reason: String,
    },
    /// The privileged pod has not started.
    #[error("the privileged pod on {node} has not started with the image {image}: {reason}")]
    HostPod {
        /// The name of the node.
        node: String,
        /// The image of the daemon.
        image: String,
        /// The state of the pod.
        reason: String,
    },
    /// The command was not started, or its end is unknown.
    #[error("the command on the node failed: {0}")]
    Process(String),
    /// A stream or a socket of this machine failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// An argument has none of the accepted forms.
    #[error(
        "{0:?} is no pod, Service or address: use NAME, NAMESPACE/NAME, pod/NAME, svc/NAME, deploy/NAME or an IP address"
    )]
    InvalidEnd(String),
    /// An argument names nothing that exists.
    #[error("there is no {kind} {name} in the namespace {namespace}: select another one with -n")]
    UnknownEnd {
        /// "pod", "Service", or both.
        kind: &'static str,
        /// The namespace that was searched.
        namespace: String,
        /// The name that was searched.
        name: String,
    },
    /// A pod has no address, or a Service no ready endpoint.
    #[error("{0} has no address, because it is not running or has no ready endpoint")]
    NoAddress(String),
    /// An argument is outside of the cluster.
    #[error("{0} is on no node of this cluster: use a pod, or the address of a pod or a node")]
    NoNode(String),
}

impl Error {
    /// The error of a response that is no success. Its body is a Status, or the text of a proxy.
    pub(super) fn of_response(status: StatusCode, body: &[u8]) -> Self {
        // A body that is no JSON is used as text below.
        let document = serde_json::from_slice::<Value>(body).ok();
        let message = match document
            .as_ref()
            .and_then(|status| status["message"].as_str())
        {
            Some(message) => message.to_owned(),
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

    /// The error of a request that got no complete response.
    pub(super) fn of_transport(error: impl Into<BoxError>) -> Self {
        Self::Request(error_chain(&*error.into()))
    }
}
