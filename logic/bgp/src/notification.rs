//! NOTIFICATION messages: errors that end a session.

use std::fmt;

/// The maximum length of a received text in messages to the operator.
const MAX_SHOWN_LENGTH: usize = 255;

/// The content of a NOTIFICATION message (RFC 4271, section 4.5).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notification {
    /// The kind of error.
    pub code: u8,
    /// The error.
    pub subcode: u8,
    /// Details, whose format depends on the error.
    pub data: Vec<u8>,
}

impl Notification {
    pub(crate) const CONNECTION_NOT_SYNCHRONIZED: Self = Self::new(1, 1);
    pub(crate) const MALFORMED_OPEN: Self = Self::new(2, 0);
    pub(crate) const BAD_PEER_AS: Self = Self::new(2, 2);
    pub(crate) const BAD_IDENTIFIER: Self = Self::new(2, 3);
    pub(crate) const UNSUPPORTED_PARAMETER: Self = Self::new(2, 4);
    pub(crate) const UNACCEPTABLE_HOLD_TIME: Self = Self::new(2, 6);
    pub(crate) const MALFORMED_ATTRIBUTES: Self = Self::new(3, 1);
    pub(crate) const OPTIONAL_ATTRIBUTE: Self = Self::new(3, 9);
    pub(crate) const INVALID_NETWORK: Self = Self::new(3, 10);
    pub(crate) const HOLD_TIMER_EXPIRED: Self = Self::new(4, 0);
    /// This host is shutting down (RFC 4486).
    pub const SHUTDOWN: Self = Self::new(6, 2);
    /// The peer was removed from the configuration.
    pub const DECONFIGURED: Self = Self::new(6, 3);
    /// The path to the peer is lost, according to BFD (RFC 9384).
    pub const PATH_DOWN: Self = Self::new(6, 10);
    pub(crate) const CONFIGURATION_CHANGED: Self = Self::new(6, 6);

    /// An error without details.
    pub(crate) const fn new(code: u8, subcode: u8) -> Self {
        Self {
            code,
            subcode,
            data: Vec::new(),
        }
    }

    pub(crate) fn bad_length(length: u16) -> Self {
        Self::new(1, 2).with(&length.to_be_bytes())
    }

    pub(crate) fn bad_type(kind: u8) -> Self {
        Self::new(1, 3).with(&[kind])
    }

    /// BGP version 4 is the only supported one.
    pub(crate) fn unsupported_version() -> Self {
        Self::new(2, 1).with(&[0, 4])
    }

    /// A message that is not allowed in the current state (RFC 6608).
    pub(crate) fn unexpected_message(subcode: u8, kind: u8) -> Self {
        Self::new(5, subcode).with(&[kind])
    }

    fn with(self, data: &[u8]) -> Self {
        Self {
            data: data.to_vec(),
            ..self
        }
    }

    /// The text in which the operator of the peer explains a shutdown (RFC 9003), without control characters.
    fn shutdown_communication(&self) -> Option<String> {
        let is_shutdown = self.code == 6 && [2, 4].contains(&self.subcode);
        let (length, text) = self.data.split_first().filter(|_| is_shutdown)?;
        let text = String::from_utf8_lossy(text.get(..usize::from(*length))?);
        let shown = text.chars().map(|c| if c.is_control() { ' ' } else { c });
        let shown: String = shown.take(MAX_SHOWN_LENGTH).collect();
        Some(shown.trim().to_owned()).filter(|text| !text.is_empty())
    }

    fn name(&self) -> Option<&'static str> {
        Some(match (self.code, self.subcode) {
            (1, 1) => "message header error: connection not synchronized",
            (1, 2) => "message header error: bad message length",
            (1, 3) => "message header error: bad message type",
            (2, 0) => "malformed OPEN message",
            (2, 1) => "unsupported version of BGP",
            (2, 2) => "wrong AS number",
            (2, 3) => "bad BGP identifier (router id)",
            (2, 4) => "unsupported optional parameter in the OPEN message",
            (2, 6) => "unacceptable hold time",
            (2, 7) => "unsupported capability",
            (2, 11) => "role mismatch",
            (3, 1) => "UPDATE message error: malformed attribute list",
            (3, 2) => "UPDATE message error: unrecognized well-known attribute",
            (3, 3) => "UPDATE message error: missing well-known attribute",
            (3, 4) => "UPDATE message error: wrong attribute flags",
            (3, 5) => "UPDATE message error: wrong attribute length",
            (3, 6) => "UPDATE message error: invalid ORIGIN",
            (3, 8) => "UPDATE message error: invalid next hop",
            (3, 9) => "UPDATE message error: invalid optional attribute",
            (3, 10) => "UPDATE message error: invalid prefix",
            (3, 11) => "UPDATE message error: malformed AS path",
            (4, _) => "hold timer expired",
            (5, _) => "unexpected message in this state of the session",
            (6, 1) => "maximum number of prefixes reached",
            (6, 2) => "administrative shutdown",
            (6, 3) => "this neighbor was removed from the configuration",
            (6, 4) => "administrative reset",
            (6, 5) => "connection rejected",
            (6, 6) => "the configuration has changed",
            (6, 7) => "there is another connection between the two speakers",
            (6, 8) => "out of resources",
            (6, 9) => "hard reset",
            (6, 10) => "BFD reports that the path is down",
            _ => return None,
        })
    }
}

impl fmt::Display for Notification {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name() {
            Some(name) => f.write_str(name)?,
            None => write!(f, "error {}, subcode {}", self.code, self.subcode)?,
        }
        match self.shutdown_communication() {
            Some(text) => write!(f, ": {text:?}"),
            None => Ok(()),
        }
    }
}
