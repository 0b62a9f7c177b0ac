//! BGP communities, which the operator attaches to announced routes, and session states.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A community (RFC 1997), written `64512:100`, or a large community (RFC 8092), written
/// `64512:1:100`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Community {
    Standard([u16; 2]),
    Large([u32; 3]),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a community: write two numbers up to 65535, or three up to 4294967295, for example \"64512:100\""
)]
pub struct InvalidCommunity(String);

impl FromStr for Community {
    type Err = InvalidCommunity;

    fn from_str(text: &str) -> Result<Self, InvalidCommunity> {
        let invalid = || InvalidCommunity(text.to_owned());
        let short = |number: &str| number.parse::<u16>().map_err(|_| invalid());
        let long = |number: &str| number.parse::<u32>().map_err(|_| invalid());
        let numbers: Vec<&str> = text.split(':').collect();
        match numbers[..] {
            [asn, value] => Ok(Self::Standard([short(asn)?, short(value)?])),
            [asn, first, second] => Ok(Self::Large([long(asn)?, long(first)?, long(second)?])),
            _ => Err(invalid()),
        }
    }
}

impl TryFrom<String> for Community {
    type Error = InvalidCommunity;

    fn try_from(text: String) -> Result<Self, InvalidCommunity> {
        text.parse()
    }
}

impl From<Community> for String {
    fn from(community: Community) -> Self {
        community.to_string()
    }
}

impl fmt::Display for Community {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Standard([asn, value]) => write!(f, "{asn}:{value}"),
            Self::Large([asn, one, two]) => write!(f, "{asn}:{one}:{two}"),
        }
    }
}

/// The maximum number of communities per route.
pub const MAX_COMMUNITIES: usize = 64;

/// The state of a BGP session (RFC 4271, section 8.2.2). "The driver" is the code that does the
/// session's I/O, and keeps its TCP connection in line with the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SessionState {
    /// Not connected; waiting after a failure.
    Idle,
    /// Not connected; the driver should open a connection.
    Connect,
    /// Not connected; the driver should accept a connection.
    Active,
    /// Waiting for the peer's OPEN message.
    OpenSent,
    /// Waiting for the peer's confirmation.
    OpenConfirm,
    /// The session is up, and routes are announced to the peer.
    Established,
}

impl SessionState {
    /// Whether the session has a TCP connection in this state.
    pub fn is_connected(self) -> bool {
        matches!(self, Self::OpenSent | Self::OpenConfirm | Self::Established)
    }
}

impl fmt::Display for SessionState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BfdState {
    /// The peer's operator shut the session down. This does not mean that the path is lost
    /// (RFC 5882, section 3.2).
    AdminDown = 0,
    /// The peer does not answer.
    Down = 1,
    /// We receive the peer's packets, but it hasn't received ours yet.
    Init = 2,
    /// Packets arrive in both directions.
    Up = 3,
}

impl BfdState {
    /// Decodes a packet's two-bit `Sta` field (RFC 5880, section 4.1). The caller must extract the
    /// field first: any value above 3 also yields `Up`.
    pub fn from_number(number: u8) -> Self {
        match number {
            0 => Self::AdminDown,
            1 => Self::Down,
            2 => Self::Init,
            _ => Self::Up,
        }
    }
}

impl fmt::Display for BfdState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}
