//! The open connections of any protocol, without a list of all entries in memory.

use super::{Addresses, GET, HEADER, Handle, parse_entry};
use crate::error::Result;
use crate::nft::rule::find;

/// An entry that is neither closed nor an unanswered attempt of TCP.
#[derive(Clone, Copy, Debug)]
pub struct OpenConnection {
    /// Its addresses.
    pub addresses: Addresses,
    /// Protocol number (`IPPROTO_…`).
    pub protocol: u8,
    /// The destination port before and after DNAT.
    pub ports: Option<(u16, u16)>,
}

impl Handle {
    /// Passes those to `visit` that `is_wanted` selects.
    ///
    /// # Errors
    /// The kernel's error.
    pub fn visit_open(
        &mut self,
        is_wanted: impl Fn(&Addresses) -> bool,
        mut visit: impl FnMut(OpenConnection),
    ) -> Result<()> {
        let dump = self.0.dump(GET, &[0; HEADER], "connections", |_, payload| {
            parse_entry(payload, &mut |addresses| {
                if !addresses.is_closed && !addresses.is_unanswered && is_wanted(addresses) {
                    // `CTA_TUPLE_PROTO` of both directions, with the number, the source port and the destination port.
                    let [original, reply] =
                        [1, 2].map(|direction| find(&find(&payload[HEADER..], direction), 2));
                    let port = |fields: &[u8], kind| {
                        find(fields, kind).try_into().ok().map(u16::from_be_bytes)
                    };
                    visit(OpenConnection {
                        addresses: *addresses,
                        protocol: find(&original, 1).first().copied().unwrap_or(0),
                        ports: port(&original, 3).zip(port(&reply, 2)),
                    });
                }
                false
            })
        });
        dump.map(drop)
    }
}
