//! Link settings that plugins change on live links and restore later.

use base::Mac;
use netlink_packet_route::link::{LinkAttribute, LinkFlags};
use nix::libc::{IFLA_ADDRESS, IFLA_MTU, IFLA_TXQLEN, RTM_GETLINK};

use super::message::{by_name, set, set_flag, without_statistics};
use super::read;
use crate::attributes;
use crate::error::Result;
use crate::request::{Request, emit};
use crate::socket::Socket;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkSettings {
    pub index: u32,
    /// Hardware address, if it has six bytes.
    pub mac: Option<Mac>,
    pub mtu: u32,
    /// Whether promiscuous mode was enabled explicitly, not by a packet capture.
    pub promiscuous: bool,
    /// Whether reception of all multicast frames was enabled explicitly.
    pub all_multicast: bool,
    /// Length of the transmit queue, in packets.
    pub tx_queue_length: u32,
}

/// Enables or disables the reception of all multicast frames. Equivalent to
/// `ip link set dev NAME allmulticast on|off`.
pub fn set_all_multicast(index: u32, on: bool) -> Request {
    set_flag(index, LinkFlags::Allmulti, on, "set allmulticast mode of")
}

/// Sets the length of the transmit queue. Equivalent to `ip link set dev NAME txqueuelen PACKETS`.
pub fn set_tx_queue_length(index: u32, packets: u32) -> Request {
    set(
        index,
        LinkAttribute::TxQueueLen(packets),
        "set the queue length of",
    )
}

pub(crate) fn get(socket: &mut Socket, name: &str) -> Result<Option<LinkSettings>> {
    let mut message = by_name(name);
    message.attributes.push(without_statistics());
    socket.get(
        RTM_GETLINK,
        &emit(&message),
        || format!("link {name}"),
        parse,
    )
}

pub(crate) fn parse(payload: &[u8]) -> Result<LinkSettings> {
    let message = read::LinkReply::new(payload)?;
    let mut settings = LinkSettings {
        index: message.index,
        promiscuous: message.flags & read::IFF_PROMISC != 0,
        all_multicast: message.flags & read::IFF_ALLMULTI != 0,
        ..LinkSettings::default()
    };
    message.try_each_attribute(|kind, value| {
        match kind {
            IFLA_ADDRESS => settings.mac = attributes::mac(value),
            IFLA_MTU => settings.mtu = attributes::number(value),
            IFLA_TXQLEN => settings.tx_queue_length = attributes::number(value),
            _ => {}
        }
        Ok(())
    })?;
    Ok(settings)
}
