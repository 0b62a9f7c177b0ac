//! Encoding helpers shared by all link requests.

use netlink_packet_core::{DefaultNla, NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::link::{
    InfoData, InfoKind, LinkAttribute, LinkExtentMask, LinkFlags, LinkInfo, LinkMessage,
};
use nix::libc::{IFLA_IFALIAS, RTM_NEWLINK, RTM_SETLINK};

use crate::request::Request;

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

/// Builds a request that sets or clears a flag. `verb` completes "cannot …" in errors.
pub(super) fn set_flag(index: u32, flag: LinkFlags, on: bool, verb: &'static str) -> Request {
    let mut message = by_index(index);
    message.header.flags.set(flag, on);
    message.header.change_mask = flag;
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
