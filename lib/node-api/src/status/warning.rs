//! Warnings in the status document.

use std::borrow::Cow;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Severity;

/// A problem that does not affect this node's readiness.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Warning {
    /// What the warning is about.
    pub about: About,
    /// How serious the problem is.
    pub verdict: Severity,
    /// A sentence that names the affected object.
    pub text: String,
    /// How to fix the problem.
    pub remedy: String,
}

impl Warning {
    pub fn new(
        about: About,
        verdict: Severity,
        text: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self {
            about,
            verdict,
            text: text.into(),
            remedy: remedy.into(),
        }
    }
}

/// A warning's subject: a lower-case word such as `gossip`, `ports` or `policy`. Each feature
/// defines its own subjects, so later versions may add more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct About(Cow<'static, str>);

impl About {
    /// Warnings about the daemon's ports, from any feature.
    pub const PORTS: Self = Self::new("ports");
    /// Warnings about this node's addresses or subnets, from any feature.
    pub const ADDRESSES: Self = Self::new("addresses");
    /// The paths to peers.
    pub const PATHS: Self = Self::new("paths");
    /// Peers that need encryption, but stay unencrypted until the first WireGuard handshake.
    pub const HANDSHAKES: Self = Self::new("handshakes");

    /// Defines a subject. Once released, its word must not change.
    pub const fn new(word: &'static str) -> Self {
        Self(Cow::Borrowed(word))
    }
}

impl fmt::Display for About {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(&self.0)
    }
}
