//! Classifies the reasons why etcd rejects a request.
//!
//! The gRPC code is not enough: one code covers several causes, codes differ between versions, and
//! a cancelled watch has none. The messages in `api/v3rpc/rpctypes/error.go` are the protocol's
//! real identifiers, and etcd's own client matches on them too. Only this file parses them.

use super::messages::GrpcStatus;

/// The gRPC status code `UNAVAILABLE`.
const UNAVAILABLE: i64 = 14;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EtcdRefusal {
    /// The token has expired, was revoked, or is older than the last change of a user or role.
    StaleToken,
    /// Authentication is enabled, and the request has no token.
    NoToken,
    AuthenticationDisabled,
    WrongPassword,
    PermissionDenied,
    /// With authentication, the gateway accepts no client certificate with a common name.
    CommonName,
    /// A key refers to a lease that has expired, was revoked, or was lost in a restore.
    MissingLease,
    LeaseTooLong,
    /// The revision being listed was compacted, or lost in a restore, between two pages.
    MissingRevision,
    NoSpace,
    Corrupt,
    Overloaded,
    Learner,
    /// The member has no leader, or the request was lost in an election or timed out.
    NoQuorum,
    /// The gateway has no gRPC connection to its own member.
    GatewayDisconnected,
    Other,
}

/// Prefixes of etcd's error messages, without the leading package name.
const IDENTIFIERS: [(&str, EtcdRefusal); 16] = [
    ("invalid auth token", EtcdRefusal::StaleToken),
    ("revision of auth store is old", EtcdRefusal::StaleToken),
    ("revision in header is old", EtcdRefusal::StaleToken),
    ("user name is empty", EtcdRefusal::NoToken),
    (
        "authentication is not enabled",
        EtcdRefusal::AuthenticationDisabled,
    ),
    ("authentication failed", EtcdRefusal::WrongPassword),
    ("permission denied", EtcdRefusal::PermissionDenied),
    ("CommonName of client", EtcdRefusal::CommonName),
    ("requested lease not found", EtcdRefusal::MissingLease),
    ("too large lease TTL", EtcdRefusal::LeaseTooLong),
    ("mvcc: required revision", EtcdRefusal::MissingRevision),
    ("mvcc: database space exceeded", EtcdRefusal::NoSpace),
    ("corrupt cluster", EtcdRefusal::Corrupt),
    ("too many requests", EtcdRefusal::Overloaded),
    ("rpc not supported for learner", EtcdRefusal::Learner),
    ("not leader", EtcdRefusal::NoQuorum),
];

impl EtcdRefusal {
    /// Classifies a status by its text, or else by its code.
    pub fn new(status: &GrpcStatus) -> Self {
        // The reason of a cancelled watch is `rpc error: code = NAME desc = TEXT`.
        let message = status.message.as_str();
        let text = message
            .split_once(" desc = ")
            .map_or(message, |(_, text)| text);
        let mut packages = ["etcdserver: ", "auth: "].into_iter();
        let of_etcd = packages.find_map(|package| text.strip_prefix(package));
        let text = of_etcd.unwrap_or(text);
        match IDENTIFIERS
            .iter()
            .find(|(beginning, _)| text.starts_with(beginning))
        {
            Some((_, refusal)) => *refusal,
            None if status.code != UNAVAILABLE => Self::Other,
            // The code is `UNAVAILABLE`. A message without an etcd package prefix comes from the
            // gateway's gRPC client.
            None if of_etcd.is_some() => Self::NoQuorum,
            None => Self::GatewayDisconnected,
        }
    }

    /// Whether a new token may help. Early 3.4 releases report "permission denied" for a watch with
    /// an invalid token.
    pub fn needs_login(self) -> bool {
        matches!(
            self,
            Self::StaleToken | Self::NoToken | Self::PermissionDenied
        )
    }

    /// Whether the refusal may be specific to this member, so that another one is worth trying.
    pub fn is_local(self) -> bool {
        matches!(
            self,
            Self::CommonName
                | Self::Corrupt
                | Self::Overloaded
                | Self::Learner
                | Self::NoQuorum
                | Self::GatewayDisconnected
                | Self::Other
        )
    }

    pub fn remedy(self) -> &'static str {
        match self {
            Self::StaleToken => {
                "if this persists, give all members the same --auth-token and synchronise their clocks"
            }
            Self::NoToken => {
                "etcd requires a user: set \"etcd_user\" and \"etcd_password\" with `heddle config set`"
            }
            Self::WrongPassword => {
                "correct \"etcd_user\" and \"etcd_password\" with `heddle config set`"
            }
            Self::PermissionDenied => {
                "set \"etcd_user\" to a user whose role may read and write below \"etcd_prefix\", and for an import read flannel's keys: `etcdctl user get USER --detail`"
            }
            Self::CommonName => {
                "issue \"etcd_certificate\" without a common name, from `openssl req -new -key KEY -subj /O=heddle`, and set \"etcd_user\" and \"etcd_password\""
            }
            Self::LeaseTooLong => "reduce \"quarantine_seconds\"",
            Self::NoSpace => {
                "free space with `etcdctl compaction REVISION` and `etcdctl defrag --cluster`, then run `etcdctl alarm disarm`"
            }
            Self::Corrupt => {
                "replace the member that `etcdctl alarm list` names, then run `etcdctl alarm disarm`"
            }
            Self::Overloaded => {
                "etcd is overloaded: check the latency of its disks and the load from its other clients"
            }
            Self::Learner => {
                "add the voting members to \"etcd_endpoints\", or run `etcdctl member promote ID`"
            }
            Self::NoQuorum => {
                "a majority of the members must run and reach each other: `etcdctl endpoint status --cluster`"
            }
            Self::GatewayDisconnected => {
                "if the member runs and requires client certificates, issue its own certificate with `extendedKeyUsage = serverAuth, clientAuth`: its HTTP gateway is a client too"
            }
            Self::AuthenticationDisabled
            | Self::MissingLease
            | Self::MissingRevision
            | Self::Other => {
                "the request is repeated; if this persists, read the log of the member"
            }
        }
    }
}
