//! Managed neighbour entries (Linux 5.16). The kernel keeps probing such a neighbour even if there
//! is no traffic to it.

use std::net::IpAddr;

use netlink_packet_core::NLM_F_REPLACE;
use netlink_packet_route::neighbour::{
    NeighbourAttribute, NeighbourExtFlags, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use nix::libc::RTM_NEWNEIGH;

use super::{ip_of, message, object};
use crate::request::Request;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ManagedNeighbour {
    /// Index of the link.
    pub dev: u32,
    pub ip: IpAddr,
    /// Protocol number (`RTPROT_…`, as for routes); 0 if the entry has none.
    pub protocol: u8,
}

impl ManagedNeighbour {
    /// Converts the entry to an ordinary one. It keeps its MAC and state, so no packet has to wait
    /// for a new resolution. Equivalent to `ip neighbour change IP dev NAME use`.
    pub fn release(&self) -> Request {
        let mut message = message(self.dev, self.ip, NeighbourState::None);
        message.header.flags = NeighbourFlags::Use;
        let object = object(self.dev, self.ip);
        Request::new(RTM_NEWNEIGH, NLM_F_REPLACE, &message, "change", object)
    }

    /// `None` unless the entry is managed.
    pub(crate) fn of(entry: &NeighbourMessage) -> Option<Self> {
        let mut is_managed = false;
        let mut protocol = 0;
        for attribute in &entry.attributes {
            match attribute {
                NeighbourAttribute::ExtFlags(flags) => {
                    is_managed = flags.contains(NeighbourExtFlags::Managed);
                }
                NeighbourAttribute::Protocol(owner) => protocol = u8::from(*owner),
                _ => {}
            }
        }
        is_managed.then_some(Self {
            dev: entry.header.ifindex,
            ip: ip_of(entry)?,
            protocol,
        })
    }
}
