//! Encoding helpers shared by all link requests.

use netlink_packet_core::{DefaultNla, NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::link::{
    InfoData, InfoKind, LinkAttribute, LinkExtentMask, LinkFlags, LinkInfo, LinkMessage,
};

use crate::request::Request;

/// Message types, include/uapi/linux/rtnetlink.h.
pub(crate) const RTM_NEWLINK: u16 = 16;
pub(crate) const RTM_DELLINK: u16 = 17;
pub(crate) const RTM_GETLINK: u16 = 18;
pub(crate) const RTM_SETLINK: u16 = 19;

// include/uapi/linux/if_link.h
pub(super) const IFLA_IFALIAS: u16 = 20;
pub(super) const IFLA_AF_SPEC: u16 = 26;
pub(super) const IFLA_ALT_IFNAME: u16 = 53;

/// Builds a request that creates a link and fails if the name is taken. `object` names the link in
/// errors.
pub(super) fn create(message: &LinkMessage, object: String) -> Request {
    let flags = NLM_F_CREATE | NLM_F_EXCL;
    Request::new(RTM_NEWLINK, flags, message, "create", object)
}

/// Builds a request that changes one link attribute. `verb` completes "cannot …" in errors.
pub(super) fn set(index: u32, attribute: LinkAttribute, verb: &'static str) -> Request {
    let mut message = by_index(index);
    message.attributes.push(attribute);
    Request::new(RTM_SETLINK, 0, &message, verb, format!("link {index}"))
}

/// Builds a request that sets the flags selected by `mask` to their values in `flags`. `verb`
/// completes "cannot …" in errors.
pub(super) fn set_flags(
    index: u32,
    mask: LinkFlags,
    flags: LinkFlags,
    verb: &'static str,
) -> Request {
    let mut message = by_index(index);
    message.header.flags = flags;
    message.header.change_mask = mask;
    Request::new(RTM_SETLINK, 0, &message, verb, format!("link {index}"))
}

pub(super) fn by_index(index: u32) -> LinkMessage {
    let mut message = LinkMessage::default();
    message.header.index = index;
    message
}

pub(super) fn by_name(name: &str) -> LinkMessage {
    let mut message = LinkMessage::default();
    message
        .attributes
        .push(LinkAttribute::IfName(name.to_owned()));
    message
}

/// Encodes `IFLA_IFALIAS` by hand. The packet crate would append a NUL byte, which the kernel
/// counts, so a 255-byte alias would be too long.
pub(super) fn alias_attribute(alias: &str) -> LinkAttribute {
    LinkAttribute::Other(DefaultNla::new(IFLA_IFALIAS, alias.as_bytes().to_vec()))
}

/// `IFLA_LINKINFO` of a new link.
pub(super) fn info(kind: InfoKind, data: Option<InfoData>) -> LinkAttribute {
    let mut infos = vec![LinkInfo::Kind(kind)];
    infos.extend(data.map(LinkInfo::Data));
    LinkAttribute::LinkInfo(infos)
}

/// Tells the kernel to omit the counters, which make up two thirds of its reply.
pub(super) fn without_statistics() -> LinkAttribute {
    LinkAttribute::ExtMask(vec![LinkExtentMask::SkipStats])
}
