//! CNI errors: a code, a message and details.

use std::fmt;

use serde_json::{Value, json};

use crate::Version;

pub type Result<T> = std::result::Result<T, Error>;

/// An error as a plugin reports it to the runtime (specification, section 5, "Error").
///
/// Runtimes display only `msg; details`, so `msg` must be understandable without the code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    pub code: Code,
    /// One sentence with the key or object, the value and the remedy.
    pub msg: String,
    /// Additional information; may be empty.
    pub details: String,
}

/// Error codes from the specification (section 5, "Error"), or from libcni where noted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    /// 1: the plugin or the command does not support the `cniVersion` of the configuration.
    IncompatibleVersion,
    /// 2: the configuration contains an unsupported field or value.
    UnsupportedField,
    /// 3: the container does not exist; the runtime need not call DEL.
    UnknownContainer,
    /// 4: a required environment variable is missing or invalid.
    InvalidEnvironment,
    /// 5: an I/O error.
    Io,
    /// 6: the input is not JSON, or does not have the structure that the protocol requires.
    Decode,
    /// 7: the network configuration is invalid.
    InvalidConfig,
    /// 8: `CNI_NETNS` is not a usable network namespace (libcni).
    InvalidNetns,
    /// 11: a transient condition; the runtime should retry later.
    TryAgainLater,
    /// 50: STATUS: the plugin cannot process ADD.
    NotAvailable,
    /// 51: STATUS: the plugin cannot process ADD, and existing containers may have limited
    /// connectivity.
    LimitedConnectivity,
    /// 999: any other error (libcni).
    Internal,
    /// Any other code, reported by another plugin.
    Other(u32),
}

impl Code {
    /// The value of `code` in the error document.
    pub fn number(self) -> u32 {
        match self {
            Code::IncompatibleVersion => 1,
            Code::UnsupportedField => 2,
            Code::UnknownContainer => 3,
            Code::InvalidEnvironment => 4,
            Code::Io => 5,
            Code::Decode => 6,
            Code::InvalidConfig => 7,
            Code::InvalidNetns => 8,
            Code::TryAgainLater => 11,
            Code::NotAvailable => 50,
            Code::LimitedConnectivity => 51,
            Code::Internal => 999,
            Code::Other(n) => n,
        }
    }
}

impl From<u32> for Code {
    fn from(n: u32) -> Self {
        match n {
            1 => Code::IncompatibleVersion,
            2 => Code::UnsupportedField,
            3 => Code::UnknownContainer,
            4 => Code::InvalidEnvironment,
            5 => Code::Io,
            6 => Code::Decode,
            7 => Code::InvalidConfig,
            8 => Code::InvalidNetns,
            11 => Code::TryAgainLater,
            50 => Code::NotAvailable,
            51 => Code::LimitedConnectivity,
            999 => Code::Internal,
            n => Code::Other(n),
        }
    }
}

impl Error {
    pub fn new(code: Code, msg: impl Into<String>) -> Self {
        Error {
            code,
            msg: msg.into(),
            details: String::new(),
        }
    }

    /// Code 7: the network configuration is invalid.
    pub fn invalid_config(msg: impl Into<String>) -> Self {
        Error::new(Code::InvalidConfig, msg)
    }

    /// Code 7: `invalid value VALUE for key "KEY": REMEDY`. `key` is the path of the key, such as
    /// `ipam.dataDir`; `remedy` says what is accepted, such as
    /// `expected a whole number from 0 to 31`.
    pub fn invalid_value(key: &str, value: impl fmt::Debug, remedy: impl fmt::Display) -> Self {
        Self::invalid_config(format!("invalid value {value:?} for key {key:?}: {remedy}"))
    }

    #[must_use]
    pub fn details(mut self, details: impl Into<String>) -> Self {
        self.details = details.into();
        self
    }

    /// Builds the JSON error document. Unlike the reference, we include `cniVersion`, as the
    /// specification requires.
    pub fn to_json(&self, version: Version) -> Value {
        let mut doc = json!({
            "cniVersion": version.as_str(),
            "code": self.code.number(),
            "msg": self.msg,
        });
        if !self.details.is_empty() {
            doc["details"] = self.details.as_str().into();
        }
        doc
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.details.is_empty() {
            f.write_str(&self.msg)
        } else {
            write!(f, "{}; {}", self.msg, self.details)
        }
    }
}

impl std::error::Error for Error {}

/// Formats strings the way Go's `%q` formats a slice, so that our messages match the reference's.
pub(crate) fn quoted(strings: &[impl fmt::Debug]) -> String {
    let strings: Vec<_> = strings.iter().map(|s| format!("{s:?}")).collect();
    format!("[{}]", strings.join(" "))
}
