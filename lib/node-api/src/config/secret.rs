//! Secrets that are never printed or serialized.

use std::fmt;

use serde::{Deserialize, Serialize, Serializer};

/// Replaces a secret in output.
pub const REDACTED: &str = "(redacted)";

#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct Secret(String);

impl Secret {
    /// The minimum length of a secret that we search for in files and reports. A shorter secret
    /// would match unrelated text by chance.
    pub const RECOGNIZABLE_LENGTH: usize = 8;

    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(REDACTED)
    }
}

impl Serialize for Secret {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(REDACTED)
    }
}
