//! Packet and byte counters of a link.

use nix::libc::{IFLA_STATS64, RTM_GETLINK};

use super::message::by_index;
use super::read::LinkReply;
use crate::error::Result;
use crate::request::emit;
use crate::socket::Socket;

/// Counters since the link was created (the first fields of `struct rtnl_link_stats64`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    pub rx_packets: u64,
    pub tx_packets: u64,
    pub rx_bytes: u64,
    pub tx_bytes: u64,
    pub rx_errors: u64,
    pub tx_errors: u64,
    pub rx_dropped: u64,
    pub tx_dropped: u64,
}

pub(crate) fn get(socket: &mut Socket, index: u32) -> Result<Option<Counters>> {
    let object = || format!("link {index}");
    socket.get(RTM_GETLINK, &emit(&by_index(index)), object, |payload| {
        let mut counters = Counters::default();
        LinkReply::new(payload)?.try_each_attribute(|kind, value| {
            if kind == IFLA_STATS64 {
                counters = parse_statistics(value);
            }
            Ok(())
        })?;
        Ok(counters)
    })
}

/// Parses `struct rtnl_link_stats64`. Missing fields read as 0.
fn parse_statistics(value: &[u8]) -> Counters {
    let (fields, _) = value.as_chunks::<8>();
    let field = |position: usize| {
        fields
            .get(position)
            .map_or(0, |bytes| u64::from_ne_bytes(*bytes))
    };
    Counters {
        rx_packets: field(0),
        tx_packets: field(1),
        rx_bytes: field(2),
        tx_bytes: field(3),
        rx_errors: field(4),
        tx_errors: field(5),
        rx_dropped: field(6),
        tx_dropped: field(7),
    }
}
