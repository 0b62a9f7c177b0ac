//! Makes the conntrack entry of a TCP connection equal to what it would be if the kernel had seen all packets.
//!
//! After a gap, each packet is outside of the window, and `tcp_in_window` (net/netfilter/nf_conntrack_proto_tcp.c) updates nothing any more.
//! The flags FIN and ACK still change the state, but two flags of the entry keep their value for good:
//!
//! - With `DATA_UNACKNOWLEDGED`, an idle connection is forgotten after five minutes instead of five days.
//! - With `MAXACK_SET`, a RST is compared with an old acknowledgement. It does not close the entry, and after 2 GB it is invalid.
//!
//! Both are therefore cleared. The programs observe what they stand for: retransmissions, and the sequence number of a RST.

use std::path::PathBuf;

use netlink::conntrack::{
    Connection, DATA_UNACKNOWLEDGED, Handle, MAXACK_SET, TcpChange, TcpState, Tracked,
};
use netlink::sysctl::Tree;

use super::maps::Way;

/// RFC 9293, section 3.1.
const FIN: u8 = 0x01;
const SYN: u8 = 0x02;
const RST: u8 = 0x04;
/// The default of `nf_conntrack_tcp_max_retrans`.
const MAX_RETRANSMISSIONS: u8 = 3;

/// What the programs have observed of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Course {
    Open,
    /// One side repeats its data, and the other one is silent.
    Stalled,
    /// It is open, although a RST has passed.
    StrayReset,
    Closing,
    Reset,
    /// A new connection has the same addresses and ports.
    Replaced,
}

impl Course {
    pub fn of(ways: &[Way; 2]) -> Self {
        let flags = ways[0].tcp_flags() | ways[1].tcp_flags();
        if flags & SYN != 0 {
            Self::Replaced
        } else if flags & RST != 0 {
            Self::Reset
        } else if flags & FIN != 0 {
            Self::Closing
        } else if ways.iter().any(Way::has_stray_reset) {
            Self::StrayReset
        } else if ways
            .iter()
            .any(|way| way.retransmissions() >= MAX_RETRANSMISSIONS)
        {
            Self::Stalled
        } else {
            Self::Open
        }
    }
}

/// Returns the entry after its correction; `None` if there is none, or if NAT has chosen other addresses for a new one.
pub fn correct(
    conntrack: &mut Handle,
    sysctls: &Tree<PathBuf>,
    connection: &Connection,
    course: Course,
) -> netlink::Result<Option<Tracked>> {
    let timeout = |name: &str| {
        let key = format!("net/netfilter/nf_conntrack_tcp_timeout_{name}");
        sysctls.get(&key).ok()?.parse().ok()
    };
    let read = |conntrack: &mut Handle| -> netlink::Result<Option<Tracked>> {
        let entry = conntrack.tracked(connection.protocol, &connection.original)?;
        // An entry that was created again in the middle of a connection can have the other direction.
        Ok(entry.filter(|entry| {
            [entry.connection.reply, entry.connection.original].contains(&connection.reply)
        }))
    };
    let mut entry = read(conntrack)?;
    let mut assumed_flags = 0;
    while let Some(Tracked {
        tcp_state: Some(state),
        tcp_flags,
        ..
    }) = entry
        && let Some(change) = correction(state, tcp_flags | assumed_flags, course, timeout)
    {
        conntrack.change_tcp(&connection.original, &change)?;
        entry = read(conntrack)?;
        let new_state = entry.as_ref().and_then(|entry| entry.tcp_state);
        if change.state.is_some() || new_state <= Some(state) {
            break;
        }
        // A packet has advanced the state meanwhile, so the entry may have got the timeout of the previous one.
        assumed_flags = DATA_UNACKNOWLEDGED;
    }
    Ok(entry)
}

/// `None` if the entry is right. `timeout` returns the value of `nf_conntrack_tcp_timeout_NAME`.
fn correction(
    state: TcpState,
    flags: u8,
    course: Course,
    timeout: impl Fn(&str) -> Option<u32>,
) -> Option<TcpChange> {
    let right_state = match (course, state) {
        (Course::Replaced, _) => return None,
        (Course::Reset, TcpState::Established) => TcpState::Close,
        (Course::StrayReset, TcpState::Close) => TcpState::Established,
        _ => state,
    };
    let name = match right_state {
        TcpState::Opening => return None,
        TcpState::Established if course == Course::Stalled => "max_retrans",
        TcpState::Established => "established",
        TcpState::FinWait => "fin_wait",
        TcpState::CloseWait => "close_wait",
        TcpState::LastAck => "last_ack",
        TcpState::TimeWait => "time_wait",
        TcpState::Close => "close",
    };
    let has_wrong_timeout = right_state != state
        || flags & DATA_UNACKNOWLEDGED != 0
        || matches!(course, Course::Stalled | Course::StrayReset);
    let change = TcpChange {
        state: Some(right_state).filter(|right| *right != state),
        set_flags: 0,
        cleared_flags: flags & (DATA_UNACKNOWLEDGED | MAXACK_SET),
        timeout: has_wrong_timeout.then(|| timeout(name)).flatten(),
    };
    Some(change).filter(|change| *change != TcpChange::default())
}
