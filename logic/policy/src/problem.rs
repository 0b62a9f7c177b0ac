//! Objects that the API server accepted even though part of them is invalid.

use std::fmt;
use std::sync::Arc;

/// An invalid part of a policy. The ingress or egress rule that contains it allows nothing; all
/// other rules still apply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{policy}: {field}: {reason}")]
pub struct PolicyProblem {
    pub policy: PolicyName,
    /// The field, such as `spec.ingress[0].ports[1]`.
    pub field: String,
    pub reason: Reason,
}

/// Displayed as `namespace/name` or `ClusterNetworkPolicy/name`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PolicyName {
    Namespaced { namespace: Arc<str>, name: Arc<str> },
    Cluster(Arc<str>),
}

impl fmt::Display for PolicyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Namespaced { namespace, name } => write!(f, "{namespace}/{name}"),
            Self::Cluster(name) => write!(f, "ClusterNetworkPolicy/{name}"),
        }
    }
}

/// Why a value is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Reason {
    /// An unknown element of `policyTypes`, which is ignored.
    #[error("unknown policy type {0:?}; use \"Ingress\" or \"Egress\"")]
    PolicyType(String),
    #[error("unknown protocol {0:?}; use \"TCP\", \"UDP\" or \"SCTP\"")]
    Protocol(String),
    #[error("{0} is not a port; use 1 to 65535")]
    Port(i64),
    #[error("endPort {0} requires a numeric port")]
    RangeWithoutStart(i64),
    #[error("endPort {last} is less than port {first}")]
    EmptyRange { first: u16, last: u16 },
    #[error("{0:?} is not a CIDR such as \"10.0.0.0/8\"")]
    Cidr(String),
    #[error("the peer is empty; add a selector or an ipBlock")]
    EmptyPeer,
    #[error("a peer must not contain an ipBlock and a selector; use two peers")]
    MixedPeer,
    /// A ClusterNetworkPolicy subject or peer that doesn't have exactly one known field, or an
    /// empty peer list.
    #[error(
        "a peer must have one of the supported fields \"namespaces\", \"pods\", \"nodes\", \"networks\" and \"domainNames\""
    )]
    EmptyClusterPeer,
    /// An element of `protocols` without any known field.
    #[error(
        "a protocol must be \"tcp\", \"udp\" or \"sctp\" with a number or range, or \"destinationNamedPort\""
    )]
    EmptyProtocol,
    #[error("{0:?} is not a domain name such as \"example.com\" or \"*.example.com\"")]
    DomainName(String),
    /// `domainNames` where NPEP-133 does not allow them.
    #[error(
        "domainNames require an egress rule with the action \"Accept\" in the tier \"Admin\", and no named port"
    )]
    MisplacedDomainNames,
    #[error("unknown action {0:?}; use \"Accept\", \"Deny\" or \"Pass\"")]
    Action(String),
    #[error("unknown tier {0:?}; use \"Admin\" or \"Baseline\"")]
    Tier(String),
    #[error("unknown operator {0:?}; use \"In\", \"NotIn\", \"Exists\" or \"DoesNotExist\"")]
    Operator(String),
    /// `In` or `NotIn` without values.
    #[error("the operator for the label {0:?} requires values")]
    MissingValues(String),
    /// `Exists` or `DoesNotExist` with values.
    #[error("the operator for the label {0:?} accepts no values")]
    UnexpectedValues(String),
}
