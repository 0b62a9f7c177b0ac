//! The message header (RFC 4271, section 4.1), and the KEEPALIVE, NOTIFICATION and ROUTE-REFRESH
//! messages.

use base::IpFamily;

use crate::notification::Notification;
use crate::wire::{Reader, family_with_ids};

/// The length of the header in bytes.
const HEADER_LENGTH: u16 = 19;
/// The maximum length of a message in bytes. The speaker does not offer extended messages (RFC
/// 8654).
const MAX_LENGTH: u16 = 4096;
const MARKER: [u8; 16] = [0xff; 16];
/// The subtype of a ROUTE-REFRESH message that requests routes (RFC 7313, section 3.2).
const REFRESH_REQUEST: u8 = 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Open = 1,
    Update = 2,
    Notification = 3,
    Keepalive = 4,
    /// A request for all routes of a family (RFC 2918).
    RouteRefresh = 5,
}

impl Kind {
    /// The valid lengths for this message type, including the header (RFC 4271, section 6.1, and
    /// RFC 2918).
    fn lengths(self) -> std::ops::RangeInclusive<u16> {
        match self {
            Self::Open => 29..=MAX_LENGTH,
            Self::Update => 23..=MAX_LENGTH,
            Self::Notification => 21..=MAX_LENGTH,
            Self::Keepalive => HEADER_LENGTH..=HEADER_LENGTH,
            Self::RouteRefresh => 23..=23,
        }
    }

    fn from_number(number: u8) -> Option<Self> {
        use Kind::{Keepalive, Notification, Open, RouteRefresh, Update};
        let mut all = [Open, Update, Notification, Keepalive, RouteRefresh].into_iter();
        all.find(|kind| *kind as u8 == number)
    }
}

/// A received message.
#[derive(Clone, Copy, Debug)]
pub struct Message<'a> {
    pub kind: Kind,
    /// The bytes after the header.
    pub content: &'a [u8],
    /// The length in bytes, including the header.
    pub length: usize,
}

/// The first message in `bytes`. `None` if it is incomplete.
///
/// # Errors
/// Fails if the header is invalid. The session must then end, because there is no way to find the
/// start of the next message.
pub fn first(bytes: &[u8]) -> Result<Option<Message<'_>>, Notification> {
    // A wrong marker is rejected even before it is complete.
    let marker_length = bytes.len().min(MARKER.len());
    if bytes[..marker_length] != MARKER[..marker_length] {
        return Err(Notification::CONNECTION_NOT_SYNCHRONIZED);
    }
    let mut reader = Reader(&bytes[marker_length..]);
    let Some(length) = reader.u16() else {
        return Ok(None);
    };
    let Some(number) = reader.u8() else {
        return Ok(None);
    };
    let kind = Kind::from_number(number).ok_or_else(|| Notification::bad_type(number))?;
    if !kind.lengths().contains(&length) {
        return Err(Notification::bad_length(length));
    }
    let content = reader.take((length - HEADER_LENGTH).into());
    Ok(content.map(|content| Message {
        kind,
        content,
        length: length.into(),
    }))
}

pub(crate) fn put(out: &mut Vec<u8>, kind: Kind, content: &[u8]) {
    let length = content.len() + usize::from(HEADER_LENGTH);
    debug_assert!(length <= MAX_LENGTH.into());
    out.extend(MARKER);
    out.extend((length as u16).to_be_bytes());
    out.push(kind as u8);
    out.extend(content);
}

pub(crate) fn put_notification(out: &mut Vec<u8>, notification: &Notification) {
    let mut content = vec![notification.code, notification.subcode];
    content.extend(&notification.data);
    put(out, Kind::Notification, &content);
}

/// Parses a NOTIFICATION message's content, which must be at least two bytes long.
pub(crate) fn parse_notification(content: &[u8]) -> Notification {
    let mut reader = Reader(content);
    Notification {
        // `first` has checked the length, so both bytes are present.
        code: reader.u8().unwrap_or_default(),
        subcode: reader.u8().unwrap_or_default(),
        data: reader.0.to_vec(),
    }
}

/// Returns the family whose routes a ROUTE-REFRESH message requests. Returns `None` if the speaker
/// doesn't support that family, or if the message isn't a request (RFC 7313).
pub(crate) fn parse_route_refresh(content: &[u8]) -> Option<IpFamily> {
    let mut reader = Reader(content);
    let afi = reader.u16()?;
    let subtype = reader.u8()?;
    let safi = reader.u8()?;
    if subtype != REFRESH_REQUEST {
        return None;
    }
    family_with_ids(afi, safi)
}
