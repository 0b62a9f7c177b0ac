//! Queries links and supported kinds.

use netlink_packet_core::DefaultNla;
use netlink_packet_route::link::{InfoKind, LinkAttribute, LinkMessage};
use nix::libc::{IFLA_ALT_IFNAME, IFLA_TARGET_NETNSID, RTM_GETLINK};

use super::message::{by_index, by_name, create, info, without_statistics};
use super::read::{self, Link};
use crate::error::{Error, Result};
use crate::request::emit;
use crate::socket::Socket;

/// Maximum length of a link's name in bytes (`IFNAMSIZ` without the terminating zero).
const NAME_MAX: usize = 15;
/// Maximum length of an alternative name (`ALTIFNAMSIZ` without the terminating zero).
const ALTERNATIVE_NAME_MAX: usize = 127;

/// The link with this name or alternative name. The kernel matches both, but rejects a name that is
/// too long for the attribute that carries it.
pub(crate) fn get_by_name(socket: &mut Socket, name: &str) -> Result<Option<Link>> {
    if name.len() <= NAME_MAX {
        get(socket, by_name(name), || format!("link {name}"))
    } else if name.len() <= ALTERNATIVE_NAME_MAX {
        get_by_alternative_name(socket, name)
    } else {
        Ok(None)
    }
}

pub(crate) fn get_by_alternative_name(socket: &mut Socket, name: &str) -> Result<Option<Link>> {
    let mut message = LinkMessage::default();
    let attribute = DefaultNla::new(IFLA_ALT_IFNAME, [name.as_bytes(), &[0]].concat());
    message.attributes.push(LinkAttribute::Other(attribute));
    get(socket, message, || format!("link {name}"))
}

pub(crate) fn get_by_index(socket: &mut Socket, index: u32) -> Result<Option<Link>> {
    get(socket, by_index(index), || format!("link {index}"))
}

pub(crate) fn get_peer(socket: &mut Socket, link: &Link) -> Result<Option<Link>> {
    let Some(index) = link.peer_index else {
        return Ok(None);
    };
    let mut message = by_index(index);
    match link.peer_netns_id {
        // A namespace that is being deleted has no id.
        Some(..0) => return Ok(None),
        Some(id) => {
            let attribute = DefaultNla::new(IFLA_TARGET_NETNSID, id.to_ne_bytes().to_vec());
            message.attributes.push(LinkAttribute::Other(attribute));
        }
        None => {}
    }
    get(socket, message, || format!("the peer of {}", link.name))
}

/// The link that `message` selects; `None` if it does not exist. `object` names the link in errors.
fn get(
    socket: &mut Socket,
    mut message: LinkMessage,
    object: impl Fn() -> String,
) -> Result<Option<Link>> {
    message.attributes.push(without_statistics());
    socket.get(RTM_GETLINK, &emit(&message), object, read::parse)
}

pub(crate) fn list(socket: &mut Socket) -> Result<Vec<Link>> {
    let mut message = LinkMessage::default();
    message.attributes.push(without_statistics());
    socket.dump(RTM_GETLINK, &emit(&message), "links", |_, payload| {
        read::parse(payload).map(Some)
    })
}

/// Whether the kernel supports links of this kind. The request has an invalid interface name, so it
/// always fails; the error shows whether the kind is known.
pub(crate) fn supports_kind(socket: &mut Socket, kind: &str) -> Result<bool> {
    let mut message = by_name(".");
    message
        .attributes
        .push(info(InfoKind::Other(kind.to_owned()), None));
    let probe = create(&message, format!("a {kind}"));
    match socket.execute(&[probe]) {
        Err(error) if error.is_unknown_link_kind() => Ok(false),
        Err(error @ Error::Io { .. }) => Err(error),
        // The kernel knows the kind, and rejected the request for another reason.
        _ => Ok(true),
    }
}
