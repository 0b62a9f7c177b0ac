//! Parses the kernel's description of a link into a [`Link`]. Kind-specific attributes are
//! interpreted in each kind's own module.

use base::Mac;
use netlink_packet_route::link::{
    InfoBridge, InfoBridgePort, InfoIpVlan, InfoMacVlan, InfoVlan, InfoVrf, InfoVxlan, IpVlanMode,
    MacVlanMode,
};
use nix::libc::{
    IFLA_ADDRESS, IFLA_ALT_IFNAME, IFLA_IFALIAS, IFLA_IFNAME, IFLA_INFO_DATA, IFLA_INFO_KIND,
    IFLA_INFO_SLAVE_DATA, IFLA_INFO_SLAVE_KIND, IFLA_LINK, IFLA_LINK_NETNSID, IFLA_LINKINFO,
    IFLA_MASTER, IFLA_MTU, IFLA_OPERSTATE, IFLA_PROMISCUITY, IFLA_PROP_LIST, IFLA_XDP,
};

use super::bridge::BridgeInfo;
use super::port::PortInfo;
use super::vxlan::VxlanInfo;
use crate::attributes::{mac, number, parse_nested, split_header, text, try_each_attribute};
use crate::error::Result;

pub(super) const ABOUT: &str = "a link";
/// Length of `struct ifinfomsg`.
const HEADER_LENGTH: usize = 16;
pub(super) const IFF_UP: u32 = 1;
pub(super) const IFF_PROMISC: u32 = 1 << 8;
pub(super) const IFF_ALLMULTI: u32 = 1 << 9;
const IFF_LOWER_UP: u32 = 1 << 16;
const IF_OPER_UP: u8 = 6;

// include/uapi/linux/if_link.h
const IFLA_XDP_ATTACHED: u16 = 2;
const XDP_ATTACHED_NONE: u8 = 0;

/// An existing link.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Link {
    /// Index in its network namespace.
    pub index: u32,
    pub name: String,
    /// `bridge`, `veth`, `vxlan` …; `None` for physical devices and `lo`.
    pub kind: Option<String>,
    /// Hardware address, if it has six bytes.
    pub mac: Option<Mac>,
    pub mtu: u32,
    /// Whether the link is administratively up (`IFF_UP`).
    pub up: bool,
    /// Number of users that enabled promiscuous mode.
    pub promiscuity: u32,
    /// Index of the bridge, bond or VRF that the link belongs to.
    pub master: Option<u32>,
    /// For a veth, the other end's index in that end's namespace. Otherwise the parent link's
    /// index.
    pub peer_index: Option<u32>,
    /// The id of the other end's network namespace, as seen from this link's namespace; `None` if
    /// both ends are in the same one.
    pub peer_netns_id: Option<i32>,
    pub alias: Option<String>,
    pub bridge: Option<BridgeInfo>,
    pub port: Option<PortInfo>,
    pub vxlan: Option<VxlanInfo>,
    pub macvlan: Option<MacVlanMode>,
    pub ipvlan: Option<IpVlanMode>,
    /// VLAN id of a VLAN link.
    pub vlan: Option<u16>,
    /// Routing table of a VRF.
    pub vrf: Option<u32>,
    pub alternative_names: Vec<String>,
    /// Whether the link has a carrier (`IFF_LOWER_UP`).
    pub carrier: bool,
    /// Whether the kernel has noticed the carrier (`IF_OPER_UP`). Links that never report one, such
    /// as `lo`, do not have this state.
    pub operational: bool,
    /// Whether an XDP program is attached, in any mode.
    pub has_xdp: bool,
}

/// A message that describes a link: its fixed header and its attributes.
pub(super) struct LinkReply<'a> {
    pub index: u32,
    /// Flags (`IFF_…`).
    pub flags: u32,
    attributes: &'a [u8],
}

impl<'a> LinkReply<'a> {
    pub(super) fn new(payload: &'a [u8]) -> Result<Self> {
        let (header, attributes) = split_header::<HEADER_LENGTH>(ABOUT, payload)?;
        // `struct ifinfomsg`: four bytes for the family and the type, the index, the flags, and the
        // mask of changes.
        Ok(Self {
            index: number(&header[4..8]),
            flags: number(&header[8..12]),
            attributes,
        })
    }

    /// Calls `visit` with the type and the value of each attribute. A malformed attribute is an
    /// error.
    pub(super) fn try_each_attribute(
        &self,
        mut visit: impl FnMut(u16, &[u8]) -> Result<()>,
    ) -> Result<()> {
        try_each_attribute(ABOUT, self.attributes, &mut visit)
    }
}

pub(crate) fn parse(payload: &[u8]) -> Result<Link> {
    let message = LinkReply::new(payload)?;
    let mut link = Link {
        index: message.index,
        up: message.flags & IFF_UP != 0,
        carrier: message.flags & IFF_LOWER_UP != 0,
        ..Link::default()
    };
    message.try_each_attribute(|kind, value| {
        match kind {
            IFLA_IFNAME => link.name = text(value),
            IFLA_ADDRESS => link.mac = mac(value),
            IFLA_MTU => link.mtu = number(value),
            IFLA_PROMISCUITY => link.promiscuity = number(value),
            IFLA_MASTER => link.master = Some(number(value)),
            IFLA_LINK => link.peer_index = Some(number(value)),
            IFLA_LINK_NETNSID => link.peer_netns_id = Some(number(value).cast_signed()),
            IFLA_IFALIAS => link.alias = Some(text(value)),
            IFLA_PROP_LIST => try_each_attribute(ABOUT, value, &mut |kind, value| {
                if kind == IFLA_ALT_IFNAME {
                    link.alternative_names.push(text(value));
                }
                Ok(())
            })?,
            IFLA_XDP => try_each_attribute(ABOUT, value, &mut |kind, value| {
                link.has_xdp |= kind == IFLA_XDP_ATTACHED && value != [XDP_ATTACHED_NONE];
                Ok(())
            })?,
            IFLA_OPERSTATE => link.operational = value == [IF_OPER_UP],
            IFLA_LINKINFO => read_link_info(&mut link, value)?,
            _ => {}
        }
        Ok(())
    })?;
    Ok(link)
}

/// Fills in the kind of `link` and the properties that depend on it, from the value of
/// `IFLA_LINKINFO`.
fn read_link_info(link: &mut Link, nested: &[u8]) -> Result<()> {
    let mut master_kind = String::new();
    // The kernel sends each kind before the properties that depend on it.
    try_each_attribute(ABOUT, nested, &mut |kind, value| {
        match kind {
            IFLA_INFO_KIND => link.kind = Some(text(value)),
            IFLA_INFO_DATA => match link.kind.as_deref() {
                Some("bridge") => {
                    let settings = parse_nested::<InfoBridge>(ABOUT, value)?;
                    link.bridge = Some(BridgeInfo::read(&settings));
                }
                Some("vxlan") => {
                    let settings = parse_nested::<InfoVxlan>(ABOUT, value)?;
                    link.vxlan = Some(VxlanInfo::read(&settings));
                }
                Some("macvlan") => {
                    for setting in parse_nested(ABOUT, value)? {
                        if let InfoMacVlan::Mode(mode) = setting {
                            link.macvlan = Some(mode);
                        }
                    }
                }
                Some("ipvlan") => {
                    for setting in parse_nested(ABOUT, value)? {
                        if let InfoIpVlan::Mode(mode) = setting {
                            link.ipvlan = Some(mode);
                        }
                    }
                }
                Some("vlan") => {
                    for setting in parse_nested(ABOUT, value)? {
                        if let InfoVlan::Id(id) = setting {
                            link.vlan = Some(id);
                        }
                    }
                }
                Some("vrf") => {
                    for setting in parse_nested(ABOUT, value)? {
                        if let InfoVrf::TableId(table) = setting {
                            link.vrf = Some(table);
                        }
                    }
                }
                _ => {}
            },
            IFLA_INFO_SLAVE_KIND => master_kind = text(value),
            IFLA_INFO_SLAVE_DATA if master_kind == "bridge" => {
                let settings = parse_nested::<InfoBridgePort>(ABOUT, value)?;
                link.port = Some(PortInfo::read(&settings));
            }
            _ => {}
        }
        Ok(())
    })
}
