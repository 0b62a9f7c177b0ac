//! Reads and adjusts the state of individual conntrack entries.
//!
//! *TCP flags* are conntrack's own flags for each direction of a connection, such as `BE_LIBERAL`,
//! not the flags in the TCP header.

use base::Protocol;

use super::{
    ALL_ENTRIES, CTA_PROTOINFO, CTA_PROTOINFO_TCP, CTA_PROTOINFO_TCP_STATE, CTA_STATUS, Connection,
    GET, HEADER_LENGTH, Handle, SUBSYSTEM, Tuple, by_tuple, object,
};
use crate::attributes::{
    as_array, encode_attribute, encode_nested, find_attribute, find_nested, skip, text,
};
use crate::error::{Error, Result};
use crate::netfilter::{IPS_DST_NAT, IPS_SEEN_REPLY, IPS_SEQ_ADJUST};
use crate::request::{Bytes, Request};

/// `IPCTNL_MSG_CT_NEW`. Without `NLM_F_CREATE`, this message changes an existing entry.
const NEW: u16 = SUBSYSTEM;

// include/uapi/linux/netfilter/nfnetlink_conntrack.h
const CTA_HELP: u16 = 5;
const CTA_HELP_NAME: u16 = 1;
const CTA_TIMEOUT: u16 = 7;
const CTA_COUNTERS_ORIG: u16 = 9;
const CTA_PROTOINFO_TCP_FLAGS_ORIGINAL: u16 = 4;
const CTA_PROTOINFO_TCP_FLAGS_REPLY: u16 = 5;

/// A conntrack entry with its state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tracked {
    pub connection: Connection,
    /// Whether packets have passed in both directions.
    pub has_reply: bool,
    /// Whether the kernel adjusts the connection's sequence numbers, e.g. after a SYN proxy.
    pub is_renumbered: bool,
    /// Whether DNAT was applied.
    pub has_destination_nat: bool,
    /// Whether the kernel counts its packets and bytes (`nf_conntrack_acct`).
    pub is_counted: bool,
    /// The name of the conntrack helper that inspects the connection.
    pub helper: Option<String>,
    /// `None` unless the protocol is TCP.
    pub tcp_state: Option<TcpState>,
    /// The TCP flags of both directions, ORed together.
    pub tcp_flags: u8,
}

/// `enum tcp_conntrack`, include/uapi/linux/netfilter/nf_conntrack_tcp.h.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TcpState {
    /// Any state of the handshake.
    Opening = 0,
    Established = 3,
    /// After the first FIN.
    FinWait,
    /// After the acknowledgement of the first FIN.
    CloseWait,
    /// After the second FIN.
    LastAck,
    /// After the acknowledgement of the second FIN.
    TimeWait,
    /// After RST.
    Close,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TcpChange {
    pub state: Option<TcpState>,
    /// Flags to be set in both directions.
    pub set_flags: u8,
    /// Flags to be cleared in both directions.
    pub cleared_flags: u8,
    /// The seconds until the entry expires.
    pub timeout: Option<u32>,
}

/// `IP_CT_TCP_FLAG_BE_LIBERAL`: packets outside of the window are valid.
pub const BE_LIBERAL: u8 = 0x08;
/// `IP_CT_TCP_FLAG_DATA_UNACKNOWLEDGED`: the short timeout for unacknowledged data applies.
pub const DATA_UNACKNOWLEDGED: u8 = 0x10;
/// `IP_CT_TCP_FLAG_MAXACK_SET`: the sequence number of a RST is compared with the highest
/// acknowledgement.
pub const MAXACK_SET: u8 = 0x20;

impl Handle {
    /// The entry to which a packet belongs, in either direction. Equivalent to `conntrack -G`.
    pub fn tracked(&mut self, protocol: u8, packet: &Tuple) -> Result<Option<Tracked>> {
        let query = by_tuple(protocol, packet);
        let found = self.0.get(GET, &query, || object(packet), parse)?;
        Ok(found.flatten())
    }

    /// The entries of both address families that have one of these TCP flags.
    pub fn tracked_with(&mut self, tcp_flags: u8) -> Result<Vec<Tracked>> {
        self.0.dump(GET, &ALL_ENTRIES, "connections", |_, payload| {
            // Check the flags first, so that we only fully parse the wanted entries of a large
            // table.
            let flags = TcpInfo::of(skip(payload, HEADER_LENGTH)).flags();
            if flags & tcp_flags == 0 {
                Ok(None)
            } else {
                parse(payload)
            }
        })
    }

    /// Changes the entry to which a TCP packet belongs. Succeeds if the entry has expired.
    /// Equivalent to `conntrack -U`.
    pub fn change_tcp(&mut self, packet: &Tuple, change: &TcpChange) -> Result<()> {
        let mut message = by_tuple(Protocol::Tcp.number(), packet);
        message.extend(change.encode());
        let request = Request::new(NEW, 0, &Bytes(message), "change", object(packet));
        self.0.execute_ignoring(&[request], Error::is_not_found)
    }
}

impl TcpChange {
    /// The attributes that follow the tuple in the request.
    fn encode(&self) -> Vec<u8> {
        // `struct nf_ct_tcp_flags`: the flags and their mask.
        let flags = [self.set_flags, self.set_flags | self.cleared_flags];
        let mut tcp = encode_attribute(CTA_PROTOINFO_TCP_FLAGS_ORIGINAL, flags.into());
        tcp.extend(encode_attribute(
            CTA_PROTOINFO_TCP_FLAGS_REPLY,
            flags.into(),
        ));
        if let Some(state) = self.state {
            tcp.extend(encode_attribute(CTA_PROTOINFO_TCP_STATE, vec![state as u8]));
        }
        let mut attributes = encode_nested(CTA_PROTOINFO, encode_nested(CTA_PROTOINFO_TCP, tcp));
        if let Some(seconds) = self.timeout {
            attributes.extend(encode_attribute(CTA_TIMEOUT, seconds.to_be_bytes().into()));
        }
        attributes
    }
}

/// Parses an entry with its state; `None` for a protocol without ports.
pub(crate) fn parse(payload: &[u8]) -> Result<Option<Tracked>> {
    let Some(connection) = super::parse(payload)? else {
        return Ok(None);
    };
    let attributes = skip(payload, HEADER_LENGTH);
    let status = as_array(find_attribute(attributes, CTA_STATUS)).map_or(0, u32::from_be_bytes);
    let helper = text(find_nested(attributes, &[CTA_HELP, CTA_HELP_NAME]));
    let tcp = TcpInfo::of(attributes);
    Ok(Some(Tracked {
        connection,
        has_reply: status & IPS_SEEN_REPLY != 0,
        is_renumbered: status & IPS_SEQ_ADJUST != 0,
        has_destination_nat: status & IPS_DST_NAT != 0,
        is_counted: !find_attribute(attributes, CTA_COUNTERS_ORIG).is_empty(),
        helper: Some(helper).filter(|name| !name.is_empty()),
        tcp_state: tcp.state(),
        tcp_flags: tcp.flags(),
    }))
}

/// The value of `CTA_PROTOINFO_TCP`; empty for other protocols.
struct TcpInfo<'a>(&'a [u8]);

impl<'a> TcpInfo<'a> {
    fn of(attributes: &'a [u8]) -> Self {
        Self(find_nested(attributes, &[CTA_PROTOINFO, CTA_PROTOINFO_TCP]))
    }

    /// Returns `None` unless the protocol is TCP. All of the kernel's handshake states map to
    /// [`TcpState::Opening`].
    fn state(&self) -> Option<TcpState> {
        use TcpState::{Close, CloseWait, Established, FinWait, LastAck, Opening, TimeWait};
        let number = self.first_byte(CTA_PROTOINFO_TCP_STATE)?;
        let after_handshake = [Established, FinWait, CloseWait, LastAck, TimeWait, Close];
        let state = after_handshake
            .into_iter()
            .find(|state| *state as u8 == number);
        Some(state.unwrap_or(Opening))
    }

    /// The flags of both directions, ORed together; 0 unless the protocol is TCP.
    fn flags(&self) -> u8 {
        let original = self
            .first_byte(CTA_PROTOINFO_TCP_FLAGS_ORIGINAL)
            .unwrap_or(0);
        let reply = self.first_byte(CTA_PROTOINFO_TCP_FLAGS_REPLY).unwrap_or(0);
        original | reply
    }

    fn first_byte(&self, kind: u16) -> Option<u8> {
        find_attribute(self.0, kind).first().copied()
    }
}
