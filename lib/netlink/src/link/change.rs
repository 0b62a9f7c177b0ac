//! Requests that change or delete a link of any kind.

use base::Mac;
use netlink_packet_core::{DefaultNla, NLA_F_NESTED};
use netlink_packet_route::link::{LinkAttribute, LinkFlags};
use nix::libc::{IFLA_AF_SPEC, RTM_DELLINK, RTM_SETLINK};

use super::message::{alias_attribute, by_index, by_name, set, set_flag};
use crate::attributes::{encode_attribute, encode_nested};
use crate::request::Request;

const AF_INET: u16 = 2;
const AF_INET6: u16 = 10;
/// `IFLA_INET_CONF`, include/uapi/linux/if_link.h.
const IFLA_INET_CONF: u16 = 1;
/// `IFLA_INET6_ADDR_GEN_MODE` and `IN6_ADDR_GEN_MODE_NONE`, include/uapi/linux/if_link.h.
const IFLA_INET6_ADDR_GEN_MODE: u16 = 8;
const ADDR_GEN_MODE_NONE: u8 = 1;
/// `IPV4_DEVCONF_ARP_NOTIFY`, include/uapi/linux/ip.h.
const DEVCONF_ARP_NOTIFY: u16 = 22;

/// Brings a link up. Equivalent to `ip link set dev NAME up`.
pub fn set_up(index: u32) -> Request {
    set_flag(index, LinkFlags::Up, true, "set up")
}

/// Like [`set_up`], but selects the link by name.
pub fn set_up_by_name(name: &str) -> Request {
    let mut message = by_name(name);
    message.header.flags = LinkFlags::Up;
    message.header.change_mask = LinkFlags::Up;
    let object = format!("link {name}");
    Request::new(RTM_SETLINK, 0, &message, "set up", object)
}

/// Takes a link down. Equivalent to `ip link set dev NAME down`.
pub fn set_down(index: u32) -> Request {
    set_flag(index, LinkFlags::Up, false, "set down")
}

/// Enables or disables promiscuous mode. Equivalent to `ip link set dev NAME promisc on|off`.
pub fn set_promisc(index: u32, on: bool) -> Request {
    set_flag(index, LinkFlags::Promisc, on, "set promiscuous mode of")
}

/// Sets the MTU, in bytes. Equivalent to `ip link set dev NAME mtu BYTES`.
pub fn set_mtu(index: u32, mtu: u32) -> Request {
    set(index, LinkAttribute::Mtu(mtu), "set the MTU of")
}

/// Attaches a link to a VRF or bridge, or detaches it if `master` is `None`. Equivalent to
/// `ip link set dev NAME master MASTER` or `ip link set dev NAME nomaster`.
pub fn set_master(index: u32, master: Option<u32>) -> Request {
    // The index 0 means no master.
    let master = LinkAttribute::Controller(master.unwrap_or(0));
    set(index, master, "set the master of")
}

/// Sets the MAC. Equivalent to `ip link set dev NAME address MAC`.
pub fn set_mac(index: u32, mac: Mac) -> Request {
    set(
        index,
        LinkAttribute::Address(mac.bytes().to_vec()),
        "set the MAC of",
    )
}

/// Sets the alias, at most 255 bytes. The kernel ignores the alias in a request that creates a
/// link. Equivalent to `ip link set dev NAME alias TEXT`.
pub fn set_alias(index: u32, alias: &str) -> Request {
    set(index, alias_attribute(alias), "set the alias of")
}

/// Like [`set_alias`], but selects the link by name. Useful when an earlier request in the same
/// batch creates the link, so its index isn't known yet.
pub fn set_alias_by_name(name: &str, alias: &str) -> Request {
    let mut message = by_name(name);
    message.attributes.push(alias_attribute(alias));
    let object = format!("link {name}");
    Request::new(RTM_SETLINK, 0, &message, "set the alias of", object)
}

/// Makes a link announce its IPv4 addresses by gratuitous ARP when it comes up. Equivalent to
/// `sysctl -w net.ipv4.conf.NAME.arp_notify=1`, but needs no access to `/proc`.
pub fn enable_arp_notify(index: u32) -> Request {
    let enabled = 1_u32.to_ne_bytes().to_vec();
    let setting = encode_attribute(DEVCONF_ARP_NOTIFY, enabled);
    let settings = encode_nested(IFLA_INET_CONF, setting);
    set(
        index,
        family_settings(AF_INET, settings),
        "set arp_notify of",
    )
}

/// Disables the automatic IPv6 link-local address, for links that only queue packets: the kernel
/// would announce it and run duplicate address detection. Fails with
/// [`Error::is_ipv6_disabled`](crate::Error::is_ipv6_disabled) if the link has no IPv6. Equivalent
/// to `ip link set dev NAME addrgenmode none`.
pub fn disable_address_generation(name: &str) -> Request {
    let mode = encode_attribute(IFLA_INET6_ADDR_GEN_MODE, vec![ADDR_GEN_MODE_NONE]);
    let mut message = by_name(name);
    message.attributes.push(family_settings(AF_INET6, mode));
    let object = format!("link {name}");
    Request::new(RTM_SETLINK, 0, &message, "set addrgenmode of", object)
}

/// The attribute `IFLA_AF_SPEC` with encoded settings for one address family.
fn family_settings(family: u16, settings: Vec<u8>) -> LinkAttribute {
    let of_family = encode_nested(family, settings);
    LinkAttribute::Other(DefaultNla::new(IFLA_AF_SPEC | NLA_F_NESTED, of_family))
}

/// Deletes a link, and the other end if it is a veth. Equivalent to `ip link delete dev NAME`.
pub fn delete(index: u32) -> Request {
    Request::new(
        RTM_DELLINK,
        0,
        &by_index(index),
        "delete",
        format!("link {index}"),
    )
}
