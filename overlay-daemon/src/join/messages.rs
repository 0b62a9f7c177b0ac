//! The exchange inside the TLS session: one request and one reply, each JSON with a two-byte length
//! prefix.

use std::io::{self, ErrorKind};
use std::net::IpAddr;

use gossip::PublicKey;
use ipnetwork::IpNetwork;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::token::TokenSecret;

pub(super) const MAX_REQUEST: u16 = 512;
pub(super) const MAX_ANSWER: u16 = 16 << 10;
/// The settings that a new node takes from the issuer. It accepts no others.
pub const CLUSTER_KEYS: [&str; 18] = [
    "cluster_cidrs",
    "node_prefix_v4",
    "node_prefix_v6",
    "network",
    "vni",
    "vxlan_port",
    "routing",
    "encryption",
    "wireguard_port",
    "multicast",
    "names",
    "names_domain",
    "names_port",
    "electors",
    "keys",
    "gossip_port",
    "quarantine_seconds",
    "probe_port",
];

#[derive(Serialize, Deserialize)]
pub(super) struct JoinRequest {
    pub secret: TokenSecret,
    pub node_name: String,
    pub connection: ConnectionEnds,
    /// If set, the issuer doesn't admit the host, but sends these bytes to each of the host's
    /// ports. This doesn't count as a use of the token. The reply contains the settings without the
    /// gossip keys.
    pub dial_back: Option<[u8; 16]>,
    /// The node key of a host that still has a node's state but lacks the gossip key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_key: Option<PublicKey>,
    /// Whether `node_name` defaulted to the hostname, rather than being chosen by the operator.
    pub is_host_name: bool,
    /// Whether the traffic between the host and the issuer needs WireGuard.
    pub needs_tunnel: bool,
}

/// A request as the issuer parses it. The sender may run an unsupported release.
#[derive(Deserialize)]
#[serde(untagged)]
pub(super) enum ReceivedRequest {
    Supported(JoinRequest),
    /// A request from a release that is too old to join.
    Unsupported {
        secret: TokenSecret,
    },
}

/// The TCP connection's addresses as the new node sees them.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct ConnectionEnds {
    pub local: IpAddr,
    pub dialed: IpAddr,
}

pub(super) type JoinAnswer = Result<Admission, Refusal>;

/// What a new node learns from the issuer.
#[derive(Default, Serialize, Deserialize)]
#[allow(missing_debug_implementations, reason = "it contains the gossip keys")]
pub struct Admission {
    /// The cluster-wide settings.
    pub settings: toml::Table,
    /// The `direct_access` setting. It has its own field because it is not in [`CLUSTER_KEYS`].
    pub(super) direct_access: Option<Vec<IpNetwork>>,
    /// The `prefer_ipv4` setting. It has its own field because it is not in [`CLUSTER_KEYS`]. The
    /// field is mandatory: an issuer that omits it runs an unsupported release.
    pub(super) prefer_ipv4: bool,
    /// The `trusted_networks` setting. It has its own field because it is not in [`CLUSTER_KEYS`].
    /// An empty list is not sent here, but as `encryption = "preferred"` in `settings`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) trusted_networks: Option<Vec<IpNetwork>>,
    /// `None` in a reply without settings, and from an issuer that runs an unsupported release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) issuer_trust: Option<IssuerTrust>,
    /// The number of running nodes.
    pub nodes: usize,
    /// `None` in the answer to a [`JoinRequest::dial_back`].
    pub admitted_as: Option<AdmittedAs>,
    /// The source of the connection, if a router has translated it.
    pub(super) translated: Option<IpAddr>,
    /// Maps each address of a dual-stack elector to its address in the other family.
    pub(super) other_addresses: std::collections::BTreeMap<IpAddr, IpAddr>,
    /// Whether the issuer's uplink is a VPN. `None` while the issuer has no uplink.
    pub(super) is_in_vpn: Option<bool>,
    /// The name under which the host was admitted.
    #[serde(skip)]
    pub node_name: String,
    /// The connection on which the new node has received this answer.
    #[serde(skip)]
    pub(super) connection: Option<ConnectionEnds>,
}

/// The issuer's trust settings, from which the new node works out whether it needs encryption. See
/// [`node_api::trust`].
#[derive(Serialize, Deserialize)]
pub(super) struct IssuerTrust {
    /// The value of `trusted_networks`, or its default on the issuer.
    pub networks: Vec<IpNetwork>,
    pub is_trusting: bool,
    pub has_untrusted_peers: bool,
}

/// How the cluster sees an admitted host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdmittedAs {
    /// A new node. Any state that it has is obsolete.
    New,
    /// A new node that replaces an unresponsive node of the same name.
    Successor,
    /// An existing member, identified by its key.
    Member,
}

impl Admission {
    /// Returns a setting that the issuer sent but is not allowed to set.
    pub(super) fn foreign_key(&self) -> Option<&String> {
        let mut keys = self.settings.keys();
        keys.find(|key| !CLUSTER_KEYS.contains(&key.as_str()))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Refusal {
    /// Also covers tokens that expired or were revoked.
    UnknownToken,
    UsedUp,
    NameInUse,
    /// Only for a request with `node_key`.
    UnknownNode,
    /// The issuer's kernel lacks WireGuard. Only sent if the request has `needs_tunnel` set.
    NoWireguard,
    /// A setting prevents the issuer from starting WireGuard. Only sent if the request has
    /// `needs_tunnel` set.
    TunnelObstacle,
    /// The issuer's log has the reason.
    IssuerFailed,
}

pub(super) async fn send(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &impl Serialize,
) -> io::Result<()> {
    let json = serde_json::to_vec(message)?;
    let length = u16::try_from(json.len()).map_err(io::Error::other)?;
    stream
        .write_all(&[&length.to_be_bytes()[..], &json].concat())
        .await?;
    stream.flush().await
}

/// Reads one message of at most `limit` bytes.
pub(super) async fn receive<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
    limit: u16,
) -> io::Result<T> {
    let length = stream.read_u16().await?;
    if length > limit {
        let cause = format!("the message has {length} bytes, the maximum is {limit}");
        return Err(io::Error::new(ErrorKind::InvalidData, cause));
    }
    let mut json = vec![0; length.into()];
    stream.read_exact(&mut json).await?;
    // The parser's message could quote a secret.
    serde_json::from_slice(&json).map_err(|error| {
        if error.is_data() {
            io::Error::new(ErrorKind::InvalidData, UnsupportedMessage)
        } else {
            io::Error::new(ErrorKind::InvalidData, "the message is malformed")
        }
    })
}

/// The error for a message that is valid JSON, but doesn't have the fields that this release
/// expects.
#[derive(Debug, thiserror::Error)]
#[error("the message has an unsupported format")]
struct UnsupportedMessage;

/// Whether [`receive`] has failed because the sender runs an incompatible release.
pub(super) fn is_unsupported(error: &io::Error) -> bool {
    error
        .get_ref()
        .is_some_and(|cause| cause.is::<UnsupportedMessage>())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    async fn transfer<T: DeserializeOwned>(message: &impl Serialize) -> io::Result<T> {
        let mut bytes = Vec::new();
        send(&mut bytes, message).await?;
        receive(&mut &*bytes, MAX_ANSWER).await
    }

    #[tokio::test]
    async fn request_without_the_required_fields_is_unsupported() {
        let mut request = json!({
            "secret": vec![2; 16],
            "node_name": "n2",
            "connection": {"local": "192.0.2.2", "dialed": "192.0.2.1"},
            "dial_back": null,
            "is_host_name": true,
            "node_key": gossip::PrivateKey::new([1; 32]).public(),
        });
        let received = transfer(&request).await.unwrap();
        assert!(matches!(received, ReceivedRequest::Unsupported { secret } if secret == [2; 16]));
        request["needs_tunnel"] = false.into();
        let ReceivedRequest::Supported(received) = transfer(&request).await.unwrap() else {
            panic!("the request of the previous release is refused");
        };
        assert_eq!(transfer::<Value>(&received).await.unwrap(), request);
    }

    #[tokio::test]
    async fn admission_has_the_format_of_the_previous_release() {
        let mut answer = json!({"Ok": {
            "settings": {"vni": 7},
            "direct_access": null,
            "prefer_ipv4": false,
            "nodes": 2,
            "admitted_as": "New",
            "translated": null,
            "issuer_trust": {"networks": [], "is_trusting": false, "has_untrusted_peers": false},
            "older_nodes": [],
            "other_addresses": {"192.0.2.1": "2001:db8::1"},
            "is_in_vpn": false,
        }});
        let received: JoinAnswer = transfer(&answer).await.unwrap();
        answer["Ok"].as_object_mut().unwrap().remove("older_nodes");
        assert_eq!(transfer::<Value>(&received).await.unwrap(), answer);

        answer["Ok"].as_object_mut().unwrap().remove("prefer_ipv4");
        let error = transfer::<JoinAnswer>(&answer).await.err().unwrap();
        assert!(is_unsupported(&error));
    }
}
