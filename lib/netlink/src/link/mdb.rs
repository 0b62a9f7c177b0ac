//! The multicast database (MDB): the groups that a bridge has snooped, and the peers to which a VXLAN device sends a group (Linux 6.4).

use std::net::IpAddr;

use netlink_packet_core::{DefaultNla, NLA_F_NESTED, NLM_F_CREATE, NLM_F_REPLACE};

use crate::attributes::{each, ip, number, split};
use crate::error::Result;
use crate::request::{Bytes, Request, emit};
use crate::socket::Socket;

const ABOUT: &str = "an MDB entry";
// include/uapi/linux/rtnetlink.h
pub(crate) const RTM_NEWMDB: u16 = 84;
pub(crate) const RTM_DELMDB: u16 = 85;
const RTM_GETMDB: u16 = 86;
const AF_BRIDGE: u8 = 7;
// include/uapi/linux/if_bridge.h
/// Length of `struct br_port_msg`.
const HEADER: usize = 8;
/// Length of `struct br_mdb_entry`.
const ENTRY: usize = 28;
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
    /// The group. For a VXLAN device, the unspecified address stands for all groups without an entry that are not link-local.
    pub group: IpAddr,
    /// For a VXLAN device, the underlay address of a peer. Packets to the unspecified address are dropped.
    pub dst: Option<IpAddr>,
    /// UDP port of the peer, unless it is that of the device.
    pub port: Option<u16>,
}

impl MdbEntry {
    /// Adds a peer to a group of a VXLAN device. Equals `bridge mdb replace dev NAME port NAME grp GROUP permanent dst IP`.
    pub fn replace(&self) -> Request {
        self.request(RTM_NEWMDB, NLM_F_CREATE | NLM_F_REPLACE, "replace")
    }

    /// Removes it. Equals `bridge mdb delete dev NAME port NAME grp GROUP dst IP`.
    pub fn delete(&self) -> Request {
        self.request(RTM_DELMDB, 0, "delete")
    }

    fn request(&self, kind: u16, flags: u16, verb: &'static str) -> Request {
        let group = octets(self.group);
        let mut entry = vec![0; ENTRY];
        entry[..4].copy_from_slice(&self.dev.to_ne_bytes());
        entry[4] = MDB_PERMANENT;
        entry[8..8 + group.len()].copy_from_slice(&group);
        entry[24..26].copy_from_slice(if self.group.is_ipv4() { &IPV4 } else { &IPV6 });
        let mut message = header(self.dev);
        message.extend(emit(&DefaultNla::new(MDBA_SET_ENTRY, entry)));
        if let Some(dst) = self.dst {
            let mut dst = emit(&DefaultNla::new(MDBE_ATTR_DST, octets(dst)));
            if let Some(port) = self.port {
                let port = DefaultNla::new(MDBE_ATTR_DST_PORT, port.to_ne_bytes().into());
                dst.extend(emit(&port));
            }
            let attributes = DefaultNla::new(MDBA_SET_ENTRY_ATTRS | NLA_F_NESTED, dst);
            message.extend(emit(&attributes));
        }
        let object = format!("MDB entry {} of link {}", self.group, self.dev);
        Request::new(kind, flags, &Bytes(message), verb, object)
    }
}

/// The kernel cannot list the entries of a single link.
pub(crate) fn list(socket: &mut Socket) -> Result<Vec<MdbEntry>> {
    let messages = socket.dump(RTM_GETMDB, &header(0), "the MDB", |_, payload| {
        parse(payload).map(Some)
    });
    match messages {
        // Before Linux 6.4, the request belongs to the module `bridge`, which may not be loaded yet.
        Err(error) if error.is_unsupported() => Ok(Vec::new()),
        messages => Ok(messages?.concat()),
    }
}

pub(crate) fn parse(payload: &[u8]) -> Result<Vec<MdbEntry>> {
    let (header, attributes) = split::<HEADER>(ABOUT, payload)?;
    let dev = number(&header[4..]);
    let mut entries = Vec::new();
    each(ABOUT, attributes, &mut |kind, groups| {
        if kind != MDBA_MDB {
            return Ok(());
        }
        each(ABOUT, groups, &mut |_, members| {
            each(ABOUT, members, &mut |_, member| {
                entries.extend(parse_member(dev, member)?);
                Ok(())
            })
        })
    })?;
    Ok(entries)
}

/// `None` for a group of layer 2.
fn parse_member(dev: u32, member: &[u8]) -> Result<Option<MdbEntry>> {
    let (entry, attributes) = split::<ENTRY>(ABOUT, member)?;
    let group = match [entry[24], entry[25]] {
        IPV4 => ip(&entry[8..12]),
        IPV6 => ip(&entry[8..24]),
        _ => None,
    };
    let (mut dst, mut port) = (None, None);
    each(ABOUT, attributes, &mut |kind, value| {
        match kind {
            MDBA_MDB_EATTR_DST => dst = ip(value),
            MDBA_MDB_EATTR_DST_PORT => port = value.try_into().ok().map(u16::from_ne_bytes),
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

fn header(dev: u32) -> Vec<u8> {
    [[AF_BRIDGE, 0, 0, 0], dev.to_ne_bytes()].concat()
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(v4) => v4.octets().to_vec(),
        IpAddr::V6(v6) => v6.octets().to_vec(),
    }
}
