//! Changes the name or the network namespace of a link.

use std::os::fd::{AsFd, AsRawFd};

use netlink_packet_route::link::{LinkAttribute, Prop};
use nix::libc::RTM_SETLINK;

use super::message::{alias_attribute, by_index, set};
use crate::netns::Netns;
use crate::request::Request;

const RTM_NEWLINKPROP: u16 = 108;
const RTM_DELLINKPROP: u16 = 109;

/// Moves a link to another network namespace, with a new name and alias. The link ends up down, and
/// its index may change. The request contains the file descriptor of `netns`, which must stay open
/// until the request is executed. Equivalent to
/// `ip link set dev NAME netns NS name NEW alias TEXT`.
pub fn move_to_netns(index: u32, netns: &Netns, name: &str, alias: &str) -> Request {
    let mut message = by_index(index);
    message.attributes = vec![
        LinkAttribute::NetNsFd(netns.as_fd().as_raw_fd()),
        LinkAttribute::IfName(name.to_owned()),
        alias_attribute(alias),
    ];
    let object = format!("link {index} to another namespace as {name}");
    Request::new(RTM_SETLINK, 0, &message, "move", object)
}

/// Moves a link to another namespace, where it gets the index `new` (since Linux 5.13).
pub fn move_to_index(index: u32, netns: &Netns, name: &str, new: i32) -> Request {
    let mut message = by_index(index);
    message.attributes = vec![
        LinkAttribute::NetNsFd(netns.as_fd().as_raw_fd()),
        LinkAttribute::IfName(name.to_owned()),
        LinkAttribute::NewIfIndex(new),
    ];
    Request::new(
        RTM_SETLINK,
        0,
        &message,
        "move",
        format!("link {name} to the index {new}"),
    )
}

/// Renames a link that is down. Equivalent to `ip link set dev NAME name NEW`.
pub fn rename(index: u32, name: &str) -> Request {
    set(index, LinkAttribute::IfName(name.to_owned()), "rename")
}

/// Adds an alternative name of at most 127 bytes, which the link keeps in other network namespaces
/// (Linux 5.5). Equivalent to `ip link property add dev NAME altname OTHER`.
pub fn add_alternative_name(index: u32, other: &str) -> Request {
    alternative_name_request(RTM_NEWLINKPROP, index, other, "add")
}

/// Deletes an alternative name. Equivalent to `ip link property del dev NAME altname OTHER`.
pub fn delete_alternative_name(index: u32, other: &str) -> Request {
    alternative_name_request(RTM_DELLINKPROP, index, other, "delete")
}

fn alternative_name_request(kind: u16, index: u32, other: &str, verb: &'static str) -> Request {
    let mut message = by_index(index);
    let property = Prop::AltIfName(other.to_owned());
    message
        .attributes
        .push(LinkAttribute::PropList(vec![property]));
    let object = format!("alternative name {other} of link {index}");
    Request::new(kind, 0, &message, verb, object)
}
