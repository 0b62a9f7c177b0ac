//! Encodes and parses netlink messages and the errors in them.

use netlink_packet_core::{DecodeError, NLM_F_ACK_TLVS, NLM_F_CAPPED};
use nix::errno::Errno;

use crate::attributes::{each_attribute, skip, u32_at};
use crate::error::{Error, Result};

/// Length of `struct nlmsghdr`.
pub(super) const HEADER_LENGTH: usize = 16;
pub(super) const NLMSG_ERROR: u16 = 2;
pub(super) const NLMSG_DONE: u16 = 3;
pub(super) const NLMSG_OVERRUN: u16 = 4;
/// `NLMSGERR_ATTR_MSG`, include/uapi/linux/netlink.h.
const EXT_ACK_TEXT: u16 = 1;
/// Length of the error code at the start of `NLMSG_ERROR` and `NLMSG_DONE`.
const CODE_LENGTH: usize = 4;

pub(crate) struct Incoming<'a> {
    pub kind: u16,
    pub flags: u16,
    pub sequence: u32,
    pub payload: &'a [u8],
}

/// The kernel's reason for rejecting a request.
pub(crate) struct KernelRefusal {
    pub errno: Errno,
    /// The explanation in the extended ACK, if there is one.
    pub text: Option<String>,
}

impl KernelRefusal {
    /// The error "cannot VERB OBJECT".
    pub(crate) fn into_error(self, verb: &'static str, object: String) -> Error {
        Error::Kernel {
            verb,
            object,
            errno: self.errno,
            text: self.text,
        }
    }
}

/// Appends a message: `struct nlmsghdr` and the payload, padded to a multiple of four bytes.
pub(crate) fn push_message(
    bytes: &mut Vec<u8>,
    kind: u16,
    flags: u16,
    sequence: u32,
    payload: &[u8],
) {
    let length = HEADER_LENGTH + payload.len();
    // No request is longer than 4 GiB.
    bytes.extend_from_slice(&u32::try_from(length).unwrap_or(u32::MAX).to_ne_bytes());
    bytes.extend_from_slice(&kind.to_ne_bytes());
    bytes.extend_from_slice(&flags.to_ne_bytes());
    bytes.extend_from_slice(&sequence.to_ne_bytes());
    // The port id of the sender, which the kernel does not need.
    bytes.extend_from_slice(&0_u32.to_ne_bytes());
    bytes.extend_from_slice(payload);
    bytes.resize(bytes.len().next_multiple_of(4), 0);
}

/// Splits a datagram into its first message and the rest.
pub(crate) fn split_message(bytes: &[u8]) -> Result<(Incoming<'_>, &[u8])> {
    let too_short = || malformed(format!("a message of {} bytes is cut short", bytes.len()));
    let header = bytes.first_chunk::<HEADER_LENGTH>().ok_or_else(too_short)?;
    // `struct nlmsghdr`: the length with this header, the type, the flags, the sequence number and
    // the port id.
    let length = u32::from_ne_bytes([header[0], header[1], header[2], header[3]]) as usize;
    let message = Incoming {
        kind: u16::from_ne_bytes([header[4], header[5]]),
        flags: u16::from_ne_bytes([header[6], header[7]]),
        sequence: u32::from_ne_bytes([header[8], header[9], header[10], header[11]]),
        payload: bytes.get(HEADER_LENGTH..length).ok_or_else(too_short)?,
    };
    Ok((message, skip(bytes, length.next_multiple_of(4))))
}

/// Extracts the error from an error message or the end of a dump; `None` for acknowledgements and
/// all other messages.
pub(crate) fn refusal(message: &Incoming) -> Option<KernelRefusal> {
    if !matches!(message.kind, NLMSG_ERROR | NLMSG_DONE) {
        return None;
    }
    // The code is 0 or a negated error number.
    let code = i32::from_ne_bytes(*message.payload.first_chunk()?);
    if code >= 0 {
        return None;
    }
    Some(KernelRefusal {
        errno: Errno::from_raw(-code),
        text: explanation(message),
    })
}

/// The text of the extended ACK; `None` if the message has none.
fn explanation(message: &Incoming) -> Option<String> {
    if message.flags & NLM_F_ACK_TLVS == 0 {
        return None;
    }
    // A copy of the request lies between the code and the attributes. With NLM_F_CAPPED, it is only
    // the header.
    let request_length = if message.kind == NLMSG_DONE {
        0
    } else if message.flags & NLM_F_CAPPED != 0 {
        HEADER_LENGTH
    } else {
        let length = u32_at(message.payload, CODE_LENGTH)? as usize;
        length.next_multiple_of(4)
    };
    let attributes = skip(message.payload, CODE_LENGTH + request_length);
    let (_, text) = each_attribute(attributes).find(|(kind, _)| *kind == EXT_ACK_TEXT)?;
    Some(
        String::from_utf8_lossy(text)
            .trim_end_matches('\0')
            .to_owned(),
    )
}

/// The error for data that is not a netlink message.
pub(super) fn malformed(why: String) -> Error {
    Error::Decode {
        about: "netlink",
        source: DecodeError::from(why),
    }
}
