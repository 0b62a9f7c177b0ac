//! The multicast database (MDB): the groups that a bridge has snooped, and the peers to which a
//! VXLAN device sends a group (Linux 6.4).

use std::net::IpAddr;

use base::IpFamily;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use nix::libc::{RTM_DELMDB, RTM_GETMDB, RTM_NEWMDB};

use crate::attributes::{
    as_array, encode_attribute, encode_nested, ip, number, octets, split_header, try_each_attribute,
};
use crate::error::Result;
use crate::request::{Bytes, Request};
use crate::socket::Socket;

const ABOUT: &str = "an MDB entry";
const AF_BRIDGE: u8 = 7;
// include/uapi/linux/if_bridge.h
/// Length of `struct br_port_msg`.
const HEADER_LENGTH: usize = 8;
/// Length of `struct br_mdb_entry`, and the offsets of its fields `state`, `addr.u` and
/// `addr.proto`. The structure begins with the index of the port.
const ENTRY_LENGTH: usize = 28;
const STATE_OFFSET: usize = 4;
const GROUP_OFFSET: usize = 8;
const PROTOCOL_OFFSET: usize = 24;
const MDB_PERMANENT: u8 = 1;
const MDBA_MDB: u16 = 1;
const MDBA_MDB_EATTR_DST: u16 = 6;
const MDBA_MDB_EATTR_DST_PORT: u16 = 7;
const MDBA_SET_ENTRY: u16 = 1;
const MDBA_SET_ENTRY_ATTRS: u16 = 2;
const MDBE_ATTR_DST: u16 = 5;
const MDBE_ATTR_DST_PORT: u16 = 6;
/// `ETH_P_IP` and `ETH_P_IPV6` in network byte order.
const IPV4: [u8; 2] = [0x08, 0x00];
const IPV6: [u8; 2] = [0x86, 0xdd];

/// An MDB entry for an IP group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MdbEntry {
    /// Index of the bridge or the VXLAN device.
    pub dev: u32,
    /// The multicast group. On a VXLAN device, the unspecified address is a catch-all for groups
    /// that have no entry, except link-local ones.
    pub group: IpAddr,
    /// For a VXLAN device, the underlay address of a peer. Packets to the unspecified address are
    /// dropped.
    pub dst: Option<IpAddr>,
    /// The peer's UDP port; `None` uses the device's port.
    pub port: Option<u16>,
}

impl MdbEntry {
    /// Adds a peer to a group of a VXLAN device. Equivalent to
    /// `bridge mdb replace dev NAME port NAME grp GROUP permanent dst IP`.
    pub fn replace(&self) -> Request {
        self.request(RTM_NEWMDB, NLM_F_CREATE | NLM_F_REPLACE, "replace")
    }

    /// Removes a peer from a group. Equivalent to
    /// `bridge mdb delete dev NAME port NAME grp GROUP dst IP`.
    pub fn delete(&self) -> Request {
        self.request(RTM_DELMDB, 0, "delete")
    }

    fn request(&self, kind: u16, flags: u16, verb: &'static str) -> Request {
        let mut message = header(self.dev);
        message.extend(encode_attribute(MDBA_SET_ENTRY, self.encode_group()));
        if let Some(dst) = self.dst {
            let mut peer = encode_attribute(MDBE_ATTR_DST, octets(dst));
            if let Some(port) = self.port {
                peer.extend(encode_attribute(
                    MDBE_ATTR_DST_PORT,
                    port.to_ne_bytes().into(),
                ));
            }
            message.extend(encode_nested(MDBA_SET_ENTRY_ATTRS, peer));
        }
        let object = format!("MDB entry {} of link {}", self.group, self.dev);
        Request::new(kind, flags, &Bytes(message), verb, object)
    }

    /// `struct br_mdb_entry` for a permanent entry. A VXLAN device is its own port.
    fn encode_group(&self) -> Vec<u8> {
        let group = octets(self.group);
        let protocol = IpFamily::of(self.group).choose(IPV4, IPV6);
        let mut entry = vec![0; ENTRY_LENGTH];
        entry[..STATE_OFFSET].copy_from_slice(&self.dev.to_ne_bytes());
        entry[STATE_OFFSET] = MDB_PERMANENT;
        entry[GROUP_OFFSET..][..group.len()].copy_from_slice(&group);
        entry[PROTOCOL_OFFSET..][..protocol.len()].copy_from_slice(&protocol);
        entry
    }
}

/// Lists the entries of all links, because the kernel can't filter by link.
pub(crate) fn list(socket: &mut Socket) -> Result<Vec<MdbEntry>> {
    let all_links = 0;
    let messages = socket.dump(RTM_GETMDB, &header(all_links), "the MDB", |_, payload| {
        parse(payload).map(Some)
    });
    match messages {
        // Before Linux 6.4, this request is handled by the `bridge` module, which may not be loaded
        // yet.
        Err(error) if error.is_unsupported() => Ok(Vec::new()),
        messages => Ok(messages?.concat()),
    }
}

/// Parses one link's entries. `MDBA_MDB` contains the groups, and each group contains its members.
pub(crate) fn parse(payload: &[u8]) -> Result<Vec<MdbEntry>> {
    let (header, attributes) = split_header::<HEADER_LENGTH>(ABOUT, payload)?;
    // `struct br_port_msg`: the family, padding, and the index of the link.
    let dev = number(&header[4..]);
    let mut entries = Vec::new();
    try_each_attribute(ABOUT, attributes, &mut |kind, groups| {
        if kind != MDBA_MDB {
            return Ok(());
        }
        try_each_attribute(ABOUT, groups, &mut |_, members| {
            try_each_attribute(ABOUT, members, &mut |_, member| {
                entries.extend(parse_member(dev, member)?);
                Ok(())
            })
        })
    })?;
    Ok(entries)
}

/// Parses one group member; `None` for a layer 2 group.
fn parse_member(dev: u32, member: &[u8]) -> Result<Option<MdbEntry>> {
    let (entry, attributes) = split_header::<ENTRY_LENGTH>(ABOUT, member)?;
    let group = match [entry[PROTOCOL_OFFSET], entry[PROTOCOL_OFFSET + 1]] {
        IPV4 => ip(&entry[GROUP_OFFSET..][..4]),
        IPV6 => ip(&entry[GROUP_OFFSET..][..16]),
        _ => None,
    };
    let mut dst = None;
    let mut port = None;
    try_each_attribute(ABOUT, attributes, &mut |kind, value| {
        match kind {
            MDBA_MDB_EATTR_DST => dst = ip(value),
            MDBA_MDB_EATTR_DST_PORT => port = as_array(value).map(u16::from_ne_bytes),
            _ => {}
        }
        Ok(())
    })?;
    Ok(group.map(|group| MdbEntry {
        dev,
        group,
        dst,
        port,
    }))
}

/// `struct br_port_msg`.
fn header(dev: u32) -> Vec<u8> {
    [[AF_BRIDGE, 0, 0, 0], dev.to_ne_bytes()].concat()
}
