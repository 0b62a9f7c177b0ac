//! Reads and corrects the state of single conntrack entries. The attributes are those of include/uapi/linux/netfilter/nfnetlink_conntrack.h.

use base::IpFamily;
use netlink_packet_core::{DefaultNla, NLA_F_NESTED};
use netlink_packet_netfilter::conntrack::ConntrackAttribute;

use super::{Connection, GET, HEADER, Handle, SUBSYSTEM, Tuple, message, netfilter_family, tuple};
use crate::error::Result;
use crate::nft::rule::find;
use crate::request::{Bytes, Request, emit};

/// Without `NLM_F_CREATE`, it changes an existing entry.
const NEW: u16 = SUBSYSTEM;
const STATUS: u16 = 3;
const PROTOCOL_INFO: u16 = 4;
const HELPER: u16 = 5;
const TIMEOUT: u16 = 7;
const COUNTERS: u16 = 9;
/// In `CTA_PROTOINFO`: `CTA_PROTOINFO_TCP`, and in that the state and the flags of both directions.
const TCP_INFO: u16 = 1;
const TCP_STATE: u16 = 1;
const TCP_FLAGS: [u16; 2] = [4, 5];
const TCP: u8 = 6;

/// A conntrack entry with its state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tracked {
    /// Addresses and ports.
    pub connection: Connection,
    /// Whether packets have passed in both directions.
    pub has_reply: bool,
    /// Whether the kernel changes the sequence numbers of its packets, as after a SYN proxy.
    pub is_renumbered: bool,
    /// Whether NAT has changed its destination.
    pub has_destination_nat: bool,
    /// Whether the kernel counts its packets and bytes (`nf_conntrack_acct`).
    pub is_counted: bool,
    /// The name of the helper that reads its packets.
    pub helper: Option<String>,
    /// `None` for other protocols.
    pub tcp_state: Option<TcpState>,
    /// The flags of both directions, combined.
    pub tcp_flags: u8,
}

/// `enum tcp_conntrack`, include/uapi/linux/netfilter/nf_conntrack_tcp.h.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TcpState {
    /// Any state of the handshake.
    Opening = 0,
    /// After the handshake.
    Established = 3,
    /// After the first FIN.
    FinWait,
    /// After its acknowledgement.
    CloseWait,
    /// After the second FIN.
    LastAck,
    /// After its acknowledgement.
    TimeWait,
    /// After RST.
    Close,
}

/// A change of the entry of a TCP connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TcpChange {
    /// The new state.
    pub state: Option<TcpState>,
    /// Flags to be set in both directions.
    pub set_flags: u8,
    /// Flags to be cleared in both directions.
    pub cleared_flags: u8,
    /// The seconds until it expires.
    pub timeout: Option<u32>,
}

/// `IP_CT_TCP_FLAG_BE_LIBERAL`: packets outside of the window are valid.
pub const BE_LIBERAL: u8 = 0x08;
/// `IP_CT_TCP_FLAG_DATA_UNACKNOWLEDGED`: the short timeout for unacknowledged data applies.
pub const DATA_UNACKNOWLEDGED: u8 = 0x10;
/// `IP_CT_TCP_FLAG_MAXACK_SET`: the sequence number of a RST is compared with the highest acknowledgement.
pub const MAXACK_SET: u8 = 0x20;

impl Handle {
    /// The entry to which a packet belongs, in either direction. Equals `conntrack -G`.
    ///
    /// # Errors
    /// The kernel's error.
    pub fn tracked(&mut self, protocol: u8, packet: &Tuple) -> Result<Option<Tracked>> {
        let object = || format!("the connection of {}", packet.source);
        Ok(self
            .0
            .get(GET, &query(protocol, packet), object, parse)?
            .flatten())
    }

    /// The entries of both address families that have one of these TCP flags.
    ///
    /// # Errors
    /// The kernel's error.
    pub fn tracked_with(&mut self, tcp_flags: u8) -> Result<Vec<Tracked>> {
        self.0.dump(GET, &[0; HEADER], "connections", |_, payload| {
            let (_, flags) = tcp_info(payload.get(HEADER..).unwrap_or_default());
            if flags & tcp_flags == 0 {
                Ok(None)
            } else {
                parse(payload)
            }
        })
    }

    /// Changes the entry to which a TCP packet belongs. It is not an error if it has expired. Equals `conntrack -U`.
    ///
    /// # Errors
    /// The kernel's error.
    pub fn change_tcp(&mut self, packet: &Tuple, change: &TcpChange) -> Result<()> {
        let attribute = |kind: u16, value: Vec<u8>| emit(&DefaultNla::new(kind, value));
        // `struct nf_ct_tcp_flags`: the flags and their mask.
        let flags = vec![change.set_flags, change.set_flags | change.cleared_flags];
        let mut info = TCP_FLAGS
            .map(|kind| attribute(kind, flags.clone()))
            .concat();
        info.extend(
            change
                .state
                .into_iter()
                .flat_map(|state| attribute(TCP_STATE, vec![state as u8])),
        );
        let mut bytes = query(TCP, packet);
        bytes.extend(attribute(
            PROTOCOL_INFO | NLA_F_NESTED,
            attribute(TCP_INFO | NLA_F_NESTED, info),
        ));
        bytes.extend(
            change
                .timeout
                .into_iter()
                .flat_map(|seconds| attribute(TIMEOUT, seconds.to_be_bytes().into())),
        );
        let object = format!("the connection of {}", packet.source);
        match self
            .0
            .execute(&[Request::new(NEW, 0, &Bytes(bytes), "change", object)])
        {
            Err(error) if error.is_not_found() => Ok(()),
            outcome => outcome,
        }
    }
}

fn query(protocol: u8, packet: &Tuple) -> Vec<u8> {
    message(
        netfilter_family(IpFamily::of(packet.source)),
        &ConntrackAttribute::CtaTupleOrig(tuple(protocol, packet)),
    )
}

pub(crate) fn parse(payload: &[u8]) -> Result<Option<Tracked>> {
    /// `IPS_SEEN_REPLY`, `IPS_DST_NAT`, `IPS_SEQ_ADJUST`.
    const SEEN_REPLY: u32 = 0x02;
    const DESTINATION_NAT: u32 = 0x20;
    const RENUMBERED: u32 = 0x40;
    let body = payload.get(HEADER..).unwrap_or_default();
    let status = u32::from_be_bytes(find(body, STATUS).try_into().unwrap_or_default());
    let helper = crate::attributes::text(&find(&find(body, HELPER), 1));
    let (tcp_state, tcp_flags) = tcp_info(body);
    Ok(super::parse(payload)?.map(|connection| Tracked {
        connection,
        has_reply: status & SEEN_REPLY != 0,
        is_renumbered: status & RENUMBERED != 0,
        has_destination_nat: status & DESTINATION_NAT != 0,
        is_counted: !find(body, COUNTERS).is_empty(),
        helper: Some(helper).filter(|name| !name.is_empty()),
        tcp_state,
        tcp_flags,
    }))
}

fn tcp_info(body: &[u8]) -> (Option<TcpState>, u8) {
    use TcpState::{Close, CloseWait, Established, FinWait, LastAck, Opening, TimeWait};
    let info = find(&find(body, PROTOCOL_INFO), TCP_INFO);
    let byte = |kind: u16| find(&info, kind).first().copied();
    let state = byte(TCP_STATE).map(|number| {
        let mut states = [Established, FinWait, CloseWait, LastAck, TimeWait, Close].into_iter();
        states
            .find(|state| *state as u8 == number)
            .unwrap_or(Opening)
    });
    let [original, reply] = TCP_FLAGS.map(|kind| byte(kind).unwrap_or(0));
    (state, original | reply)
}
