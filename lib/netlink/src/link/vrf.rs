//! VRF links, each of which has a separate routing table for its member links.

use netlink_packet_route::link::{InfoData, InfoKind, InfoVrf, LinkAttribute};

use super::message::set;
use super::new::NewLink;
use crate::request::Request;

#[derive(Clone, Copy, Debug)]
pub struct Vrf<'a> {
    pub link: NewLink<'a>,
    pub table: u32,
}

impl Vrf<'_> {
    /// Equivalent to `ip link add NAME type vrf table TABLE`.
    pub fn request(&self) -> Request {
        let data = vec![InfoVrf::TableId(self.table)];
        self.link
            .request("vrf", InfoKind::Vrf, Some(InfoData::Vrf(data)))
    }
}

/// Adds a link to a VRF or bridge, or removes it. Equivalent to
/// `ip link set dev NAME master MASTER` or `ip link set dev NAME nomaster`.
pub fn set_master(index: u32, master: Option<u32>) -> Request {
    // The index 0 means no master.
    let master = LinkAttribute::Controller(master.unwrap_or(0));
    set(index, master, "set the master of")
}

pub(super) fn read(settings: &[InfoVrf]) -> Option<u32> {
    settings.iter().find_map(|setting| match setting {
        InfoVrf::TableId(table) => Some(*table),
        _ => None,
    })
}
