//! NOTIFICATION messages: errors that end a session.

use std::fmt;

/// The most characters of a peer's text that are shown to the operator.
const MAX_SHOWN_LENGTH: usize = 255;

// The error codes (RFC 4271, section 4.5).
const HEADER_ERROR: u8 = 1;
const OPEN_ERROR: u8 = 2;
const UPDATE_ERROR: u8 = 3;
const HOLD_TIMER_ERROR: u8 = 4;
const STATE_MACHINE_ERROR: u8 = 5;
const CEASE: u8 = 6;
// The `CEASE` subcodes that can carry a text (RFC 9003).
const ADMINISTRATIVE_SHUTDOWN: u8 = 2;
const ADMINISTRATIVE_RESET: u8 = 4;

/// The content of a NOTIFICATION message (RFC 4271, section 4.5).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notification {
    pub code: u8,
    pub subcode: u8,
    /// Details, whose format depends on the error.
    pub data: Vec<u8>,
}

impl Notification {
    pub(crate) const CONNECTION_NOT_SYNCHRONIZED: Self = Self::new(HEADER_ERROR, 1);
    pub(crate) const MALFORMED_OPEN: Self = Self::new(OPEN_ERROR, 0);
    pub(crate) const BAD_PEER_AS: Self = Self::new(OPEN_ERROR, 2);
    pub(crate) const BAD_IDENTIFIER: Self = Self::new(OPEN_ERROR, 3);
    pub(crate) const UNSUPPORTED_PARAMETER: Self = Self::new(OPEN_ERROR, 4);
    pub(crate) const UNACCEPTABLE_HOLD_TIME: Self = Self::new(OPEN_ERROR, 6);
    pub(crate) const MALFORMED_ATTRIBUTES: Self = Self::new(UPDATE_ERROR, 1);
    pub(crate) const OPTIONAL_ATTRIBUTE: Self = Self::new(UPDATE_ERROR, 9);
    pub(crate) const INVALID_NETWORK: Self = Self::new(UPDATE_ERROR, 10);
    pub(crate) const HOLD_TIMER_EXPIRED: Self = Self::new(HOLD_TIMER_ERROR, 0);
    /// This host is shutting down (RFC 4486).
    pub const SHUTDOWN: Self = Self::new(CEASE, ADMINISTRATIVE_SHUTDOWN);
    /// The peer was removed from the configuration.
    pub const DECONFIGURED: Self = Self::new(CEASE, 3);
    /// BFD reports that the path to the peer is down (RFC 9384).
    pub const PATH_DOWN: Self = Self::new(CEASE, 10);
    pub(crate) const CONFIGURATION_CHANGED: Self = Self::new(CEASE, 6);

    pub(crate) const fn new(code: u8, subcode: u8) -> Self {
        Self {
            code,
            subcode,
            data: Vec::new(),
        }
    }

    /// The error "bad message length", with the length that was received.
    pub(crate) fn bad_length(length: u16) -> Self {
        Self::new(HEADER_ERROR, 2).with_data(&length.to_be_bytes())
    }

    /// The error "bad message type", with the type that was received.
    pub(crate) fn bad_type(kind: u8) -> Self {
        Self::new(HEADER_ERROR, 3).with_data(&[kind])
    }

    /// The error "unsupported version". The data is the only supported version, 4, as two bytes.
    pub(crate) fn unsupported_version() -> Self {
        Self::new(OPEN_ERROR, 1).with_data(&[0, 4])
    }

    /// A message that is not allowed in the current state (RFC 6608).
    pub(crate) fn unexpected_message(subcode: u8, kind: u8) -> Self {
        Self::new(STATE_MACHINE_ERROR, subcode).with_data(&[kind])
    }

    fn with_data(self, data: &[u8]) -> Self {
        Self {
            data: data.to_vec(),
            ..self
        }
    }

    /// The peer operator's explanation for a shutdown (RFC 9003), without control characters.
    fn shutdown_communication(&self) -> Option<String> {
        let can_have_text = self.code == CEASE
            && matches!(self.subcode, ADMINISTRATIVE_SHUTDOWN | ADMINISTRATIVE_RESET);
        if !can_have_text {
            return None;
        }
        let (length, rest) = self.data.split_first()?;
        let text = String::from_utf8_lossy(rest.get(..usize::from(*length))?);
        let printable = text.chars().map(|c| if c.is_control() { ' ' } else { c });
        let shown: String = printable.take(MAX_SHOWN_LENGTH).collect();
        let shown = shown.trim();
        (!shown.is_empty()).then(|| shown.to_owned())
    }

    /// A description of the code and subcode for the operator, if they are known.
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
