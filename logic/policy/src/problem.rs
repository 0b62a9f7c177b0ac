//! Objects that the API server accepted, although a part of them is impossible.

use std::fmt;
use std::sync::Arc;

/// An impossible part of a policy. The ingress or egress rule that contains it allows nothing; all other rules stay in
/// force.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyProblem {
    /// `namespace/name` of the policy, or `ClusterNetworkPolicy/name`.
    pub policy: Arc<str>,
    /// The field, such as `spec.ingress[0].ports[1]`.
    pub field: String,
    /// What is wrong with the field.
    pub reason: Reason,
}

impl fmt::Display for PolicyProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}: {}", self.policy, self.field, self.reason)
    }
}

/// Why a value is impossible.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Reason {
    /// An unknown element of `policyTypes`, which is ignored.
    #[error("unknown policy type {0:?}; use \"Ingress\" or \"Egress\"")]
    PolicyType(String),
    /// An unknown protocol.
    #[error("unknown protocol {0:?}; use \"TCP\", \"UDP\" or \"SCTP\"")]
    Protocol(String),
    /// A number that is no port.
    #[error("{0} is not a port; use 1 to 65535")]
    Port(i64),
    /// `endPort` without a numeric port.
    #[error("endPort {0} requires a numeric port")]
    RangeWithoutStart(i64),
    /// `endPort` below `port`.
    #[error("endPort {last} is less than port {first}")]
    EmptyRange {
        /// `port`.
        first: u16,
        /// `endPort`.
        last: u16,
    },
    /// Text that is no CIDR.
    #[error("{0:?} is not a CIDR such as \"10.0.0.0/8\"")]
    Cidr(String),
    /// A peer without any field.
    #[error("the peer is empty; add a selector or an ipBlock")]
    EmptyPeer,
    /// A peer with a selector and an `ipBlock`.
    #[error("a peer must not contain an ipBlock and a selector; use two peers")]
    MixedPeer,
    /// A subject or peer of a ClusterNetworkPolicy without exactly one known field, or a list without any peer.
    #[error(
        "a peer must have one of the supported fields \"namespaces\", \"pods\", \"nodes\", \"networks\" and \"domainNames\""
    )]
    EmptyClusterPeer,
    /// An element of `protocols` without any known field.
    #[error(
        "a protocol must be \"tcp\", \"udp\" or \"sctp\" with a number or range, or \"destinationNamedPort\""
    )]
    EmptyProtocol,
    /// A malformed element of `domainNames`.
    #[error("{0:?} is not a domain name such as \"example.com\" or \"*.example.com\"")]
    DomainName(String),
    /// `domainNames` where NPEP-133 does not allow them.
    #[error(
        "domainNames require an egress rule with the action \"Accept\" in the tier \"Admin\", and no named port"
    )]
    MisplacedDomainNames,
    /// An unknown action of a ClusterNetworkPolicy.
    #[error("unknown action {0:?}; use \"Accept\", \"Deny\" or \"Pass\"")]
    Action(String),
    /// An unknown tier of a ClusterNetworkPolicy.
    #[error("unknown tier {0:?}; use \"Admin\" or \"Baseline\"")]
    Tier(String),
    /// An unknown operator of a label selector.
    #[error("unknown operator {0:?}; use \"In\", \"NotIn\", \"Exists\" or \"DoesNotExist\"")]
    Operator(String),
    /// `In` or `NotIn` without values.
    #[error("the operator for the label {0:?} requires values")]
    MissingValues(String),
    /// `Exists` or `DoesNotExist` with values.
    #[error("the operator for the label {0:?} accepts no values")]
    UnexpectedValues(String),
}
