//! How a node handles a selected pod's connections to the outside.

use std::fmt;
use std::net::IpAddr;

use crate::exclusions::Exclusions;

/// A pod's treatment, and the destinations to which it does not apply.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Handling {
    pub treatment: Treatment,
    pub exclusions: Exclusions,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Treatment {
    /// This node holds the address and uses it as the connections' source.
    Translate(IpAddr),
    /// The connections are forwarded to the address's holder with their source unchanged.
    Forward { address: IpAddr, slot: u8 },
    /// The pod has no usable egress address.
    Refuse,
}

impl Treatment {
    /// The source address with which `pod`'s packets leave this node, or `None` if they are
    /// refused.
    pub fn source(self, pod: IpAddr) -> Option<IpAddr> {
        match self {
            Self::Translate(address) => Some(address),
            Self::Forward { .. } => Some(pod),
            Self::Refuse => None,
        }
    }

    /// Parses the `Display` output. Returns `None` for any other text.
    pub fn from_name(name: &str) -> Option<Self> {
        let address = |text: &str| text.replace('_', ":").parse().ok();
        match name.split('-').collect::<Vec<_>>()[..] {
            ["as", text] => Some(Self::Translate(address(text)?)),
            ["via", text, slot] => Some(Self::Forward {
                address: address(text)?,
                slot: slot.parse().ok()?,
            }),
            ["refused"] => Some(Self::Refuse),
            _ => None,
        }
    }
}

/// The form used in chain names. `nft` doesn't allow colons in names.
impl fmt::Display for Treatment {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let text = |address: &IpAddr| address.to_string().replace(':', "_");
        match self {
            Self::Translate(address) => write!(f, "as-{}", text(address)),
            Self::Forward { address, slot } => write!(f, "via-{}-{slot}", text(address)),
            Self::Refuse => f.write_str("refused"),
        }
    }
}
