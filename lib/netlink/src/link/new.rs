//! Creates the link kinds that have only a few kind-specific settings.

use std::os::fd::{AsFd, AsRawFd};

use base::Mac;
use netlink_packet_route::link::{
    InfoData, InfoIpVlan, InfoKind, InfoMacVlan, InfoVlan, InfoVrf, IpVlanMode, LinkAttribute,
    MacVlanMode,
};

use super::message::{by_name, create, info};
use crate::netns::Netns;
use crate::request::Request;

/// A link to create. It starts out down.
#[derive(Clone, Copy, Debug, Default)]
pub struct NewLink<'a> {
    /// Must also be unused in the handle's namespace, which the kernel checks before Linux 6.15.
    pub name: &'a str,
    /// The namespace to create the link in; `None` for the handle's namespace.
    pub netns: Option<&'a Netns>,
    /// Index of the parent link, in the handle's namespace.
    pub lower: Option<u32>,
    /// MTU in bytes; `None` for the kernel's default, usually the parent link's MTU.
    pub mtu: Option<u32>,
    /// MAC address; `None` for the kernel's default.
    pub mac: Option<Mac>,
}

impl NewLink<'_> {
    /// Equivalent to `ip link add NAME netns NS address MAC type dummy`.
    pub fn dummy(&self) -> Request {
        self.request("dummy", InfoKind::Dummy, None)
    }

    /// Equivalent to `ip link add NAME mtu BYTES type ifb`. An IFB device exists only to queue the
    /// packets that are redirected to it.
    pub fn ifb(&self) -> Request {
        self.request("ifb", InfoKind::Ifb, None)
    }

    /// Equivalent to `ip link add link PARENT name NAME netns NS mtu BYTES type ipvlan mode MODE`.
    /// The link inherits its parent's MAC.
    pub fn ipvlan(&self, mode: IpVlanMode) -> Request {
        let data = InfoData::IpVlan(vec![InfoIpVlan::Mode(mode)]);
        self.request("ipvlan", InfoKind::IpVlan, Some(data))
    }

    /// Equivalent to `ip link add link PARENT name NAME netns NS address MAC mtu BYTES type macvlan
    /// mode MODE bcqueuelen N`. `broadcast_queue` is the queue's length in packets (Linux 5.11).
    /// `None` selects the kernel's default of 1000.
    pub fn macvlan(&self, mode: MacVlanMode, broadcast_queue: Option<u32>) -> Request {
        let mut data = vec![InfoMacVlan::Mode(mode)];
        data.extend(broadcast_queue.map(InfoMacVlan::BcQueueLen));
        self.request("macvlan", InfoKind::MacVlan, Some(InfoData::MacVlan(data)))
    }

    /// Equivalent to `ip link add link PARENT name NAME netns NS mtu BYTES type vlan id ID`, with
    /// an id of 0–4094. The link inherits its parent's MAC. For the VLANs of a bridge port, see
    /// [`super::PortVlan`].
    pub fn vlan(&self, id: u16) -> Request {
        let data = InfoData::Vlan(vec![InfoVlan::Id(id)]);
        self.request("vlan", InfoKind::Vlan, Some(data))
    }

    /// Equivalent to `ip link add NAME type vrf table TABLE`.
    pub fn vrf(&self, table: u32) -> Request {
        let data = InfoData::Vrf(vec![InfoVrf::TableId(table)]);
        self.request("vrf", InfoKind::Vrf, Some(data))
    }

    /// The request that creates the link. `noun` names its kind in errors. The request contains the
    /// file descriptor of `netns`, which must stay open until the request is executed.
    fn request(&self, noun: &str, kind: InfoKind, data: Option<InfoData>) -> Request {
        let mut message = by_name(self.name);
        let attributes = &mut message.attributes;
        attributes.extend(self.lower.map(LinkAttribute::Link));
        attributes.extend(
            self.netns
                .map(|netns| LinkAttribute::NetNsFd(netns.as_fd().as_raw_fd())),
        );
        attributes.extend(self.mtu.map(LinkAttribute::Mtu));
        attributes.extend(
            self.mac
                .map(|mac| LinkAttribute::Address(mac.bytes().to_vec())),
        );
        attributes.push(info(kind, data));
        create(&message, format!("{noun} {}", self.name))
    }
}

/// Compares the requests with those that `ip` 6.1 sends for the same commands, recorded with
/// `strace`: the kernel that runs the tests may not support all kinds.
#[cfg(test)]
mod tests {
    use crate::Request;
    use crate::attributes::{find_attribute, text};
    use crate::link::{IpVlanMode, MacVlanMode, NewLink};

    const IFLA_LINK: u16 = 5;
    const IFLA_LINKINFO: u16 = 18;
    const IFLA_INFO_KIND: u16 = 1;
    const IFLA_INFO_DATA: u16 = 2;

    /// Kind, properties and parent link of a request.
    fn read(request: &Request) -> (String, Vec<u8>, Vec<u8>) {
        assert_eq!(request.kind, 16, "RTM_NEWLINK");
        assert_eq!(request.flags, 0x605, "REQUEST, ACK, EXCL, CREATE");
        let all = &request.payload[16..];
        let info = find_attribute(all, IFLA_LINKINFO);
        (
            text(find_attribute(info, IFLA_INFO_KIND)),
            find_attribute(info, IFLA_INFO_DATA).to_vec(),
            find_attribute(all, IFLA_LINK).to_vec(),
        )
    }

    #[test]
    fn link_requests_match_iproute2() {
        let on = |below| NewLink {
            name: "x",
            lower: Some(below),
            ..NewLink::default()
        };
        let alone = NewLink {
            name: "x",
            ..NewLink::default()
        };
        let below = vec![3, 0, 0, 0];
        let macvlan = |mode, broadcast_queue| on(3).macvlan(mode, broadcast_queue);
        for (request, kind, data, below) in [
            (
                macvlan(MacVlanMode::Private, None),
                "macvlan",
                "0800010001000000",
                &below,
            ),
            (
                macvlan(MacVlanMode::Passthrough, Some(2000)),
                "macvlan",
                "0800010008000000 08000700d0070000",
                &below,
            ),
            (
                on(3).ipvlan(IpVlanMode::L3S),
                "ipvlan",
                "0600010002000000",
                &below,
            ),
            (on(3).vlan(100), "vlan", "0600010064000000", &below),
            (alone.vrf(1000), "vrf", "08000100e8030000", &Vec::new()),
            (alone.dummy(), "dummy", "", &Vec::new()),
        ] {
            let (found, bytes, on) = read(&request);
            assert_eq!(found, kind);
            assert_eq!(hex::encode(bytes), data.replace(' ', ""));
            assert_eq!(&on, below, "{kind}");
        }
    }
}
