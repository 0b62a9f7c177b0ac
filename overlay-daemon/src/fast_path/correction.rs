//! Corrects a TCP connection's conntrack entry to what it would be if the kernel had seen every
//! packet.
//!
//! After a gap, every packet is outside the window, and `tcp_in_window`
//! (net/netfilter/nf_conntrack_proto_tcp.c) stops updating the entry. FIN and ACK still change the
//! state, but two of the entry's flags get stuck:
//!
//! - With `DATA_UNACKNOWLEDGED`, an idle connection is forgotten after five minutes instead of five
//!   days.
//! - With `MAXACK_SET`, a RST is compared with an old acknowledgement. It does not close the entry,
//!   and after 2 GB it is invalid.
//!
//! We therefore clear both flags. The programs watch for what they stand for instead:
//! retransmissions, and a RST's sequence number.

use netlink::conntrack::{
    Connection, DATA_UNACKNOWLEDGED, MAXACK_SET, TcpChange, TcpState, Tracked, Tuple,
};

use super::maps::Observation;

// The flags in the TCP header (RFC 9293, section 3.1).
const FIN: u8 = 0x01;
pub const SYN: u8 = 0x02;
pub const RST: u8 = 0x04;
/// The default of `nf_conntrack_tcp_max_retrans`.
pub const MAX_RETRANSMISSIONS: u8 = 3;

/// Access to individual conntrack entries.
pub trait Conntrack {
    /// The entry to which these packets belong, in either direction.
    fn entry(&mut self, protocol: u8, packets: &Tuple) -> netlink::Result<Option<Tracked>>;

    /// Changes the entry to which these TCP packets belong.
    fn change_tcp(&mut self, packets: &Tuple, change: &TcpChange) -> netlink::Result<()>;

    /// Reads the sysctl `nf_conntrack_tcp_timeout_NAME`, in seconds. On failure, logs the error and
    /// returns `None`.
    fn tcp_timeout(&self, name: &str) -> Option<u32>;
}

/// What has happened to a connection, according to the eBPF programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TcpCondition {
    Open,
    /// One side is retransmitting, and the other is silent.
    Stalled,
    /// A RST has passed, but the receiver ignored it, so the connection is still open.
    StrayReset,
    /// A FIN has passed.
    Closing,
    /// A valid RST has passed.
    Reset,
    /// A SYN has passed, so a new connection has the same addresses and ports.
    Replaced,
}

impl TcpCondition {
    /// Derives the condition from both directions. If several apply, the most final one wins.
    pub fn of(directions: &[Observation; 2]) -> Self {
        let has_flag = |flag: u8| directions.iter().any(|seen| seen.tcp_flags & flag != 0);
        let is_stalled = |seen: &Observation| seen.retransmissions >= MAX_RETRANSMISSIONS;
        if has_flag(SYN) {
            Self::Replaced
        } else if has_flag(RST) {
            Self::Reset
        } else if has_flag(FIN) {
            Self::Closing
        } else if directions.iter().any(|seen| seen.has_stray_reset) {
            Self::StrayReset
        } else if directions.iter().any(is_stalled) {
            Self::Stalled
        } else {
            Self::Open
        }
    }
}

/// Corrects a connection's entry and returns the result, or `None` if the entry is gone. Non-TCP
/// entries are only read.
pub fn correct(
    conntrack: &mut impl Conntrack,
    connection: &Connection,
    condition: TcpCondition,
) -> netlink::Result<Option<Tracked>> {
    let mut entry = read_entry(conntrack, connection)?;
    // A packet can advance the entry's state between the read and the change. The loop then
    // corrects the entry again.
    let mut assumed_flags = 0;
    while let Some(Tracked {
        tcp_state: Some(state),
        tcp_flags,
        ..
    }) = entry
    {
        let flags = tcp_flags | assumed_flags;
        let change = needed_change(state, flags, condition, |name| conntrack.tcp_timeout(name));
        let Some(change) = change else { break };
        conntrack.change_tcp(&connection.original, &change)?;
        entry = read_entry(conntrack, connection)?;
        // `TcpState` is ordered by the sequence in which a connection goes through the states.
        let new_state = entry.as_ref().and_then(|entry| entry.tcp_state);
        let has_packet_advanced_state = change.state.is_none() && new_state > Some(state);
        if !has_packet_advanced_state {
            break;
        }
        // We may just have given the entry the timeout for its previous state. This flag forces the
        // next change to set the timeout again.
        assumed_flags = DATA_UNACKNOWLEDGED;
    }
    Ok(entry)
}

/// Reads a connection's entry. Returns `None` if there is none, or if it is a new entry for which
/// NAT chose different addresses.
fn read_entry(
    conntrack: &mut impl Conntrack,
    connection: &Connection,
) -> netlink::Result<Option<Tracked>> {
    let entry = conntrack.entry(connection.protocol, &connection.original)?;
    // An entry that was recreated mid-connection may have its directions swapped.
    Ok(entry.filter(|entry| {
        entry.connection.reply == connection.reply || entry.connection.original == connection.reply
    }))
}

/// The change needed for an entry with this state and these conntrack flags. Returns `None` if the
/// entry is correct or belongs to a new connection. `timeout_of` is [`Conntrack::tcp_timeout`].
fn needed_change(
    state: TcpState,
    flags: u8,
    condition: TcpCondition,
    timeout_of: impl Fn(&str) -> Option<u32>,
) -> Option<TcpChange> {
    let right_state = match (condition, state) {
        (TcpCondition::Replaced, _) => return None,
        // conntrack rejected a valid RST.
        (TcpCondition::Reset, TcpState::Established) => TcpState::Close,
        // conntrack accepted a RST that the receiver ignored.
        (TcpCondition::StrayReset, TcpState::Close) => TcpState::Established,
        _ => state,
    };
    let timeout_name = match right_state {
        TcpState::Opening => return None,
        TcpState::Established if condition == TcpCondition::Stalled => "max_retrans",
        TcpState::Established => "established",
        TcpState::FinWait => "fin_wait",
        TcpState::CloseWait => "close_wait",
        TcpState::LastAck => "last_ack",
        TcpState::TimeWait => "time_wait",
        TcpState::Close => "close",
    };
    let mut change = TcpChange {
        cleared_flags: flags & (DATA_UNACKNOWLEDGED | MAXACK_SET),
        ..TcpChange::default()
    };
    let has_wrong_state = right_state != state;
    if has_wrong_state {
        change.state = Some(right_state);
    }
    let has_wrong_timeout = has_wrong_state
        || flags & DATA_UNACKNOWLEDGED != 0
        || matches!(condition, TcpCondition::Stalled | TcpCondition::StrayReset);
    if has_wrong_timeout {
        change.timeout = timeout_of(timeout_name);
    }
    let is_empty = change == TcpChange::default();
    if is_empty { None } else { Some(change) }
}

#[cfg(test)]
mod tests;
