//! Generic netlink, where family ids are assigned at run time.

use netlink_packet_generic::GenlMessage;
use netlink_packet_generic::ctrl::nlas::GenlCtrlAttrs;
use netlink_packet_generic::ctrl::{GenlCtrl, GenlCtrlCmd};
use nix::errno::Errno;

use crate::attributes::{as_array, find_attribute, skip};
use crate::error::{Error, Result};
use crate::request::emit;
use crate::socket::Socket;

/// Length of `struct genlmsghdr`.
pub const HEADER_LENGTH: usize = 4;
/// `GENL_ID_CTRL` and `CTRL_ATTR_FAMILY_ID`, include/uapi/linux/genetlink.h.
const CONTROLLER: u16 = 16;
const FAMILY_ID: u16 = 1;

/// Opens a socket and looks up the family `name`. Returns the socket and the family's id, which
/// serves as its message type. Fails with `ENOENT` if the kernel lacks the family.
pub fn open(name: &str) -> Result<(Socket, u16)> {
    let mut socket = Socket::open(netlink_sys::protocols::NETLINK_GENERIC)?;
    let query = GenlMessage::from_payload(GenlCtrl {
        cmd: GenlCtrlCmd::GetFamily,
        nlas: vec![GenlCtrlAttrs::FamilyName(name.to_owned())],
    });
    let object = || format!("netlink family {name}");
    let family = socket.get(CONTROLLER, &emit(&query), object, |payload| {
        let id = find_attribute(skip(payload, HEADER_LENGTH), FAMILY_ID);
        Ok(as_array(id).map(u16::from_ne_bytes))
    })?;
    let family = family.flatten().ok_or_else(|| Error::Kernel {
        verb: "find",
        object: object(),
        errno: Errno::ENOENT,
        text: None,
    })?;
    Ok((socket, family))
}
