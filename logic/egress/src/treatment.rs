//! What a node does with the connections of a selected pod to the outside.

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
    /// This node holds the address, and makes it their source.
    Translate(IpAddr),
    /// They go to the holder of the address, with the source unchanged.
    Forward { address: IpAddr, slot: u8 },
    /// The pod has no usable egress address.
    Refuse,
}

impl Treatment {
    /// The source with which the packets of `pod` leave this node; `None` if they must not.
    pub fn source(self, pod: IpAddr) -> Option<IpAddr> {
        match self {
            Self::Translate(address) => Some(address),
            Self::Forward { .. } => Some(pod),
            Self::Refuse => None,
        }
    }

    /// Reverts the conversion to text; `None` for any other text.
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

/// The part of the names of its chains. `nft` accepts no colons in a name.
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
