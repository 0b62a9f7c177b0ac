//! A request that changes one object: the encoded message, and the names of operation and object
//! for errors.

use netlink_packet_core::{Emitable, NLM_F_ACK, NLM_F_REQUEST};

/// A request to the kernel, built by the module for its kind of object and executed by
/// [`Handle::execute`](crate::Handle::execute).
#[derive(Debug)]
pub struct Request {
    /// The message type.
    pub(crate) kind: u16,
    pub(crate) flags: u16,
    pub(crate) payload: Vec<u8>,
    /// Combined with `object` to form the error message "cannot VERB OBJECT".
    pub(crate) verb: &'static str,
    pub(crate) object: String,
}

impl Request {
    /// A request of message type `kind`. `flags` are added to `NLM_F_REQUEST` and `NLM_F_ACK`. If
    /// the kernel rejects the request, the error says "cannot VERB OBJECT".
    pub(crate) fn new(
        kind: u16,
        flags: u16,
        message: &impl Emitable,
        verb: &'static str,
        object: impl Into<String>,
    ) -> Self {
        Self {
            kind,
            flags: flags | NLM_F_REQUEST | NLM_F_ACK,
            payload: emit(message),
            verb,
            object: object.into(),
        }
    }
}

/// An encoded message.
pub(crate) struct Bytes(pub Vec<u8>);

impl Emitable for Bytes {
    fn buffer_len(&self) -> usize {
        self.0.len()
    }

    fn emit(&self, buffer: &mut [u8]) {
        buffer.copy_from_slice(&self.0);
    }
}

pub fn emit(message: &impl Emitable) -> Vec<u8> {
    let mut payload = vec![0; message.buffer_len()];
    message.emit(&mut payload);
    payload
}
