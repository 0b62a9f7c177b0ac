//! Communities, with which the operator marks announced routes.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A community (RFC 1997), written `64512:100`, or a large community (RFC 8092), written `64512:1:100`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Community {
    /// Two numbers of 16 bits.
    Standard([u16; 2]),
    /// Three numbers of 32 bits.
    Large([u32; 3]),
}

/// The text is not a community.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a community: write two numbers up to 65535, or three up to 4294967295, for example \"64512:100\""
)]
pub struct InvalidCommunity(String);

impl FromStr for Community {
    type Err = InvalidCommunity;

    fn from_str(text: &str) -> Result<Self, InvalidCommunity> {
        let parse = || match text.split(':').collect::<Vec<_>>()[..] {
            [asn, value] => Some(Self::Standard([asn.parse().ok()?, value.parse().ok()?])),
            [asn, one, two] => Some(Self::Large([
                asn.parse().ok()?,
                one.parse().ok()?,
                two.parse().ok()?,
            ])),
            _ => None,
        };
        parse().ok_or_else(|| InvalidCommunity(text.to_owned()))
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
