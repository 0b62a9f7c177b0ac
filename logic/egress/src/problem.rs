//! Why the pods of an annotated Service do not connect from its address.

use std::net::IpAddr;

use base::IpFamily;
use ipnetwork::IpNetwork;

use crate::constants::{
    ANNOTATION, EXCLUDE_ANNOTATION, MAX_EXCLUDE_LENGTH, MAX_EXCLUSIONS, MAX_SLOT,
};

const BLOCKED: &str = "cannot connect to the outside";
/// The maximum length of a value quoted in a message, in characters.
const MAX_QUOTED_LENGTH: usize = 50;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum EgressProblem {
    #[error("the annotation {ANNOTATION} has no effect, because its value is {0:?}")]
    InvalidValue(String),
    #[error("the annotation {ANNOTATION} has no effect, because the Service has no selector")]
    NoSelector,
    #[error("the annotation {EXCLUDE_ANNOTATION} exempts nothing, because {0}")]
    InvalidExclusions(ExclusionError),
    #[error("its pods {BLOCKED}, because only a LoadBalancer Service has an egress address")]
    NoLoadBalancer,
    #[error("its pods {BLOCKED}, because the Service has no egress address yet")]
    NoAddress,
    #[error("its pods {BLOCKED} by {0}, because the Service has no egress address of that family")]
    MissingFamily(IpFamily),
    #[error("its pods {BLOCKED}, because the egress address {0} is in no layer2 pool")]
    NoPool(IpAddr),
    #[error(
        "its pods {BLOCKED}, because the pool of the egress address {0} is for other namespaces"
    )]
    ForeignPool(IpAddr),
    #[error("the pods that {0} selects too use the egress address of that Service")]
    Overlap(String),
    #[error(
        "its pods on {node} {BLOCKED}, because that node is not in the LAN of the egress address {address}"
    )]
    OtherLan { node: String, address: IpAddr },
    #[error(
        "its pods on {node} {BLOCKED}, because traffic from that node to the holder of the egress address {address} must be encrypted"
    )]
    EncryptedHolder { node: String, address: IpAddr },
    #[error(
        "its pods on {node} {BLOCKED}, because that node uses {MAX_SLOT} other egress addresses"
    )]
    NoSlot { node: String },
}

/// Why the value of [`EXCLUDE_ANNOTATION`] is invalid.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum ExclusionError {
    #[error("{0:?} is not a CIDR")]
    NoCidr(String),
    #[error("{0} has host bits set")]
    HostBits(IpNetwork),
    #[error("it has more than {MAX_EXCLUSIONS} CIDRs or {MAX_EXCLUDE_LENGTH} characters")]
    TooLarge,
}

impl EgressProblem {
    /// The `reason` of the Kubernetes Event.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::InvalidValue(_)
            | Self::NoSelector
            | Self::InvalidExclusions(_)
            | Self::Overlap(_) => "EgressIgnored",
            _ => "EgressBlocked",
        }
    }

    pub fn remedy(&self) -> &'static str {
        match self {
            Self::InvalidValue(_) => r#"write "true", or remove the annotation"#,
            Self::NoSelector => "add a selector, or remove the annotation",
            Self::InvalidExclusions(ExclusionError::TooLarge) => "list fewer, larger networks",
            Self::InvalidExclusions(_) => {
                r#"list networks separated by commas, such as "10.1.0.0/16,192.0.2.7/32""#
            }
            Self::NoLoadBalancer => "set its type to LoadBalancer, or remove the annotation",
            Self::NoAddress => "if this lasts, its other Events say why",
            Self::MissingFamily(_) => {
                "if they need that family, set ipFamilyPolicy to RequireDualStack"
            }
            Self::NoPool(_) => {
                r#"request a pool with announce = "layer2" by the annotation metallb.io/address-pool"#
            }
            Self::ForeignPool(_) => "request a pool that serves this namespace",
            Self::Overlap(_) => "select each pod by one annotated Service only",
            Self::OtherLan { .. } => "schedule them on nodes in that LAN, by a nodeSelector",
            Self::EncryptedHolder { .. } => {
                r#"if the LAN is private, add it to "trusted_networks" on all nodes"#
            }
            Self::NoSlot { .. } => "spread them over more nodes",
        }
    }

    /// Whether the problem is only known to the node that found it.
    pub fn is_of_one_node(&self) -> bool {
        matches!(
            self,
            Self::OtherLan { .. } | Self::EncryptedHolder { .. } | Self::NoSlot { .. }
        )
    }
}

/// Truncates a user-supplied value for use in a message.
pub(crate) fn excerpt(value: &str) -> String {
    value.chars().take(MAX_QUOTED_LENGTH).collect()
}
