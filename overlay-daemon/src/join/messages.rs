//! The exchange inside of TLS: one request and one answer, each as JSON after its length in two
//! bytes.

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
/// The keys of the configuration that a new node takes from the issuer. It accepts no others.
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
    /// 0.1.0 build 3 sends none.
    #[serde(default)]
    pub connection: Option<ConnectionEnds>,
    /// Asks only for a datagram with these bytes to each port of a node. It is no use of the token,
    /// and yields no settings.
    #[serde(default)]
    pub dial_back: Option<[u8; 16]>,
    /// The key of a host that has the state of a node, and lacks the gossip key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_key: Option<PublicKey>,
    /// Whether the name is only the host name. Releases before 0.4.0 neither send nor read this.
    #[serde(default)]
    pub is_host_name: bool,
}

/// The addresses of the TCP connection at the new node.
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
    /// The keys of the configuration that are the same on all nodes.
    pub settings: toml::Table,
    /// The setting of this name. Hosts of release 0.3.0 would refuse it among the others.
    #[serde(default)]
    pub(super) direct_access: Option<Vec<IpNetwork>>,
    /// The setting of the same name. Hosts before 0.6.0 would reject it in `settings`.
    #[serde(default)]
    pub(super) prefer_ipv4: bool,
    /// The number of running nodes.
    pub nodes: usize,
    /// What the host is to the cluster; `None` if the issuer has release 0.2.0.
    #[serde(default)]
    pub admitted_as: Option<AdmittedAs>,
    /// The source of the connection, if a router has translated it.
    #[serde(default)]
    pub(super) translated: Option<IpAddr>,
    /// Some of the nodes whose version supports no NAT; `None` if the issuer is one.
    #[serde(default)]
    pub(super) older_nodes: Option<Vec<String>>,
    /// For each address of an elector with both families, that of the other family.
    #[serde(default)]
    pub(super) other_addresses: std::collections::BTreeMap<IpAddr, IpAddr>,
    /// Whether the issuer's uplink is a VPN; `None` if it has a release before 0.5.0.
    #[serde(default)]
    pub(super) is_in_vpn: Option<bool>,
    /// The name under which the host was admitted.
    #[serde(skip)]
    pub node_name: String,
    /// The connection on which the new node has received this answer.
    #[serde(skip)]
    pub(super) connection: Option<ConnectionEnds>,
}

/// What an admitted host is to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdmittedAs {
    /// A new node. Any state that it has is void.
    New,
    /// A new node that replaces the node with its name, which does not answer.
    Successor,
    /// The member whose key it has presented.
    Member,
}

impl Admission {
    /// A key of the settings that is not for the issuer to set.
    pub(super) fn foreign_key(&self) -> Option<&String> {
        let mut keys = self.settings.keys();
        keys.find(|key| !CLUSTER_KEYS.contains(&key.as_str()))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Refusal {
    /// Also a token that has expired or was revoked.
    UnknownToken,
    UsedUp,
    NameInUse,
    /// Only for a request with `node_key`.
    UnknownNode,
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
    serde_json::from_slice(&json)
        .map_err(|_| io::Error::new(ErrorKind::InvalidData, "the message is malformed"))
}
