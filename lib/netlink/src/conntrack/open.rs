//! Iterates over open connections of any protocol, without holding all entries in memory.

use super::{
    ALL_ENTRIES, Addresses, CTA_TUPLE_ORIG, CTA_TUPLE_REPLY, GET, HEADER_LENGTH, Handle,
    parse_addresses,
};
use crate::attributes::{as_array, find_attribute, find_nested, skip};
use crate::error::Result;

// include/uapi/linux/netfilter/nfnetlink_conntrack.h
const CTA_TUPLE_PROTO: u16 = 2;
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTO_SRC_PORT: u16 = 2;
const CTA_PROTO_DST_PORT: u16 = 3;

/// A conntrack entry that is neither closed nor an unanswered TCP connection attempt.
#[derive(Clone, Copy, Debug)]
pub struct OpenConnection {
    pub addresses: Addresses,
    /// Protocol number (`IPPROTO_…`).
    pub protocol: u8,
    /// The destination port before and after DNAT.
    pub ports: Option<(u16, u16)>,
}

impl Handle {
    /// Calls `visit` with each open connection that `is_wanted` selects.
    pub fn visit_open(
        &mut self,
        is_wanted: impl Fn(&Addresses) -> bool,
        mut visit: impl FnMut(OpenConnection),
    ) -> Result<()> {
        self.0
            .dump(GET, &ALL_ENTRIES, "connections", |_, payload| {
                if let Some(addresses) = parse_addresses(payload)? {
                    let is_open = !addresses.is_closed && !addresses.is_unanswered;
                    if is_open && is_wanted(&addresses) {
                        visit(OpenConnection::parse(addresses, payload));
                    }
                }
                // The dump collects nothing.
                Ok(None::<()>)
            })?;
        Ok(())
    }
}

impl OpenConnection {
    /// Adds the protocol and the ports to the `addresses` that were read from this message.
    fn parse(addresses: Addresses, payload: &[u8]) -> Self {
        let attributes = skip(payload, HEADER_LENGTH);
        let original = find_nested(attributes, &[CTA_TUPLE_ORIG, CTA_TUPLE_PROTO]);
        let reply = find_nested(attributes, &[CTA_TUPLE_REPLY, CTA_TUPLE_PROTO]);
        let protocol = find_attribute(original, CTA_PROTO_NUM).first().copied();
        let before_dnat = port(original, CTA_PROTO_DST_PORT);
        let after_dnat = port(reply, CTA_PROTO_SRC_PORT);
        Self {
            addresses,
            protocol: protocol.unwrap_or(0),
            ports: before_dnat.zip(after_dnat),
        }
    }
}

/// A port in the value of `CTA_TUPLE_PROTO`; `None` for a protocol without ports.
fn port(fields: &[u8], kind: u16) -> Option<u16> {
    as_array(find_attribute(fields, kind)).map(u16::from_be_bytes)
}
