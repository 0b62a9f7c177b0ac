//! Errors from etcd requests.

use node_api::{Problem, error_chain};

use super::messages::GrpcStatus;
use super::refusal::EtcdRefusal;
use super::tls::HandshakeError;

/// Error messages from an endpoint are truncated to this length.
const MAX_MESSAGE_LENGTH: usize = 200;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Error {
    #[error("{endpoint}: {cause}")]
    Unreachable { endpoint: String, cause: String },
    #[error("{endpoint}: {cause}")]
    Handshake {
        endpoint: String,
        cause: HandshakeError,
    },
    #[error("{endpoint} rejects the request: {message}")]
    Rejected {
        endpoint: String,
        refusal: EtcdRefusal,
        message: String,
    },
    #[error("{0} has no HTTP gateway for the v3 API")]
    NoGateway(String),
    #[error("{endpoint} sent an invalid answer: {cause}")]
    Malformed { endpoint: String, cause: String },
    /// The certificates cannot be read.
    #[error("{0}")]
    Configuration(#[from] Problem),
    /// A request or a value has no JSON form, which is a bug.
    #[error("cannot encode a request: {0}")]
    Encoding(String),
    /// The watch failed to report a change that we know happened.
    #[error("{0} does not report changes")]
    SilentWatch(String),
    #[error("{endpoint} has ended the watch: {cause}")]
    WatchEnded { endpoint: String, cause: String },
}

impl Error {
    pub fn unreachable(endpoint: &str, cause: impl ToString) -> Self {
        Self::Unreachable {
            endpoint: endpoint.to_owned(),
            cause: cause.to_string(),
        }
    }

    /// Wraps an HTTP, TLS or TCP error.
    pub fn transport(endpoint: &str, error: &(dyn std::error::Error + 'static)) -> Self {
        match HandshakeError::find(error) {
            Some(cause) => Self::Handshake {
                endpoint: endpoint.to_owned(),
                cause,
            },
            None => Self::unreachable(endpoint, error_chain(error)),
        }
    }

    pub fn rejected(endpoint: &str, status: &GrpcStatus) -> Self {
        let message = status.message.trim().escape_debug();
        Self::Rejected {
            endpoint: endpoint.to_owned(),
            refusal: EtcdRefusal::new(status),
            message: message.take(MAX_MESSAGE_LENGTH).collect(),
        }
    }

    pub fn malformed(endpoint: &str, cause: impl ToString) -> Self {
        Self::Malformed {
            endpoint: endpoint.to_owned(),
            cause: cause.to_string(),
        }
    }

    pub fn encoding(error: serde_json::Error) -> Self {
        Self::Encoding(error.to_string())
    }

    pub fn watch_ended(endpoint: &str, cause: impl ToString) -> Self {
        Self::WatchEnded {
            endpoint: endpoint.to_owned(),
            cause: cause.to_string(),
        }
    }

    pub fn refusal(&self) -> Option<EtcdRefusal> {
        match self {
            Self::Rejected { refusal, .. } => Some(*refusal),
            _ => None,
        }
    }

    /// Whether the error may be specific to this endpoint, so that another one is worth trying.
    pub fn is_local(&self) -> bool {
        !matches!(self, Self::Configuration(_) | Self::Encoding(_))
            && self.refusal().is_none_or(EtcdRefusal::is_local)
    }

    /// What the operator can do about the error.
    pub fn remedy(&self) -> &'static str {
        match self {
            Self::Configuration(_) => "the file is read again every few seconds",
            Self::Encoding(_) => "report this as a bug in Heddle",
            Self::Unreachable { .. } => {
                "test it with `etcdctl endpoint status`, and compare scheme, address and port in \"etcd_endpoints\" with the member's --listen-client-urls, or --listen-client-http-urls if it is set"
            }
            Self::Handshake { cause, .. } => cause.remedy(),
            Self::Rejected { refusal, .. } => refusal.remedy(),
            Self::NoGateway(_) => {
                "use the client URLs of etcd 3.4 or later, and start it with --enable-grpc-gateway, or with `enable-grpc-gateway: true` in its configuration file"
            }
            Self::Malformed { .. } => "check that \"etcd_endpoints\" are client URLs of etcd",
            Self::SilentWatch(_) | Self::WatchEnded { .. } => {
                "read the log of the member; a proxy in front of it must neither buffer responses nor limit their duration"
            }
        }
    }
}
