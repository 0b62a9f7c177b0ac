//! Properties shared by several kinds of new links.

use std::os::fd::{AsFd, AsRawFd};

use base::Mac;
use netlink_packet_route::link::{InfoData, InfoKind, LinkAttribute, LinkMessage};

use super::message::{create, info};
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
    /// The request that creates the link. `noun` names its kind in errors. The request contains the
    /// file descriptor of `netns`, which must stay open until the request is executed.
    pub(super) fn request(&self, noun: &str, kind: InfoKind, data: Option<InfoData>) -> Request {
        let mut message = LinkMessage::default();
        let attributes = &mut message.attributes;
        attributes.push(LinkAttribute::IfName(self.name.to_owned()));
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
    use crate::link::{Dummy, Ipvlan, IpvlanMode, Macvlan, MacvlanMode, NewLink, Vlan, Vrf};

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
        let macvlan = |mode, broadcast_queue| {
            Macvlan {
                link: on(3),
                mode,
                broadcast_queue,
            }
            .request()
        };
        for (request, kind, data, below) in [
            (
                macvlan(MacvlanMode::Private, None),
                "macvlan",
                "0800010001000000",
                &below,
            ),
            (
                macvlan(MacvlanMode::Passthru, Some(2000)),
                "macvlan",
                "0800010008000000 08000700d0070000",
                &below,
            ),
            (
                Ipvlan {
                    link: on(3),
                    mode: IpvlanMode::L3s,
                }
                .request(),
                "ipvlan",
                "0600010002000000",
                &below,
            ),
            (
                Vlan {
                    link: on(3),
                    id: 100,
                }
                .request(),
                "vlan",
                "0600010064000000",
                &below,
            ),
            (
                Vrf {
                    link: alone,
                    table: 1000,
                }
                .request(),
                "vrf",
                "08000100e8030000",
                &Vec::new(),
            ),
            (Dummy { link: alone }.request(), "dummy", "", &Vec::new()),
        ] {
            let (found, bytes, on) = read(&request);
            assert_eq!(found, kind);
            assert_eq!(hex::encode(bytes), data.replace(' ', ""));
            assert_eq!(&on, below, "{kind}");
        }
    }
}
