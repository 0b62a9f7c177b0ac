//! Why a node's flows are missing.

use std::io::{self, ErrorKind};
use std::time::Duration;

use gossip::PublicKey;
use node_api::view::InvalidNode;
use rustls::AlertDescription;

use crate::system::raw_keys::{is_other_key, tls_error};

#[derive(Debug)]
pub(super) enum NodeFailure {
    /// The membership source has not reported the nodes yet.
    Unknown,
    /// The node's record is invalid, so it is not a peer.
    Rejected(InvalidNode),
    NoOwnKey,
    /// The other node has published no key.
    NoKey,
    Connect(io::Error),
    /// The handshake or the message exchange failed.
    Exchange(io::Error),
    /// The node did not report within this time.
    Late(Duration),
}

impl NodeFailure {
    /// Describes the cause and its remedy for the operator. `static_key` is this node's key, if
    /// keys are copied to the nodes file by hand.
    pub fn explain(&self, port: u16, static_key: Option<PublicKey>) -> String {
        let about_keys = |cause: &str, remedy: &str| match static_key {
            Some(key) => format!(
                "{cause}: add the \"public_key\" of each node to the nodes file on all nodes; this node has public_key = \"{key}\""
            ),
            None => format!("{cause}: {remedy}"),
        };
        let both = "run `heddle status` here and there";
        match self {
            Self::Unknown => "they are not known yet: run `heddle status --wait`".into(),
            Self::Rejected(reason) => format!("it is not a peer: {reason}"),
            Self::NoOwnKey => {
                "this node has no key: make \"state_dir\" writable and restart the daemon".into()
            }
            Self::NoKey => about_keys(
                "its key is not known",
                both,
            ),
            Self::Connect(error) if error.kind() == ErrorKind::ConnectionRefused => format!(
                "it refuses connections to TCP port {port}: start its daemon"
            ),
            Self::Connect(error) => format!(
                "no connection to TCP port {port} ({error}): check that the node runs, and that its firewall accepts this port from the other nodes"
            ),
            Self::Exchange(error) if is_other_key(error) => {
                about_keys("it has another key than this node knows", both)
            }
            Self::Exchange(error) if is_access_denied(error) => {
                about_keys("it does not know the key of this node", both)
            }
            Self::Exchange(error) if error.kind() == ErrorKind::QuotaExceeded => {
                "the cluster has too many flows for one listing: select a shorter period with --since and --until".into()
            }
            Self::Exchange(error) => format!(
                "its response on TCP port {port} is not usable ({error}): try again, or run `heddle status` there"
            ),
            Self::Late(limit) => format!(
                "it has not reported within {} seconds: run `heddle status` there, or select a shorter period with --since",
                limit.as_secs()
            ),
        }
    }
}

/// Whether the other node aborted the TLS handshake because it does not accept our key.
fn is_access_denied(error: &io::Error) -> bool {
    tls_error(error)
        == Some(&rustls::Error::AlertReceived(
            AlertDescription::AccessDenied,
        ))
}
