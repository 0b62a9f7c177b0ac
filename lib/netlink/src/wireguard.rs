//! Configures WireGuard keys and peers over generic netlink. The devices themselves are created by
//! [`crate::link::Wireguard`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use ipnetwork::IpNetwork;
use netlink_packet_core::ParseableParametrized;
use netlink_packet_generic::{GenlFamily, GenlHeader, GenlMessage};
use netlink_packet_wireguard::{
    WireguardAddressFamily, WireguardAllowedIp, WireguardAllowedIpAttr, WireguardAttribute,
    WireguardCmd, WireguardDeviceFlags, WireguardMessage, WireguardPeer, WireguardPeerAttribute,
    WireguardPeerFlags,
};

use crate::attributes::skip;
use crate::error::{Error, Result};
use crate::generic::{self, HEADER_LENGTH};
use crate::request::{Request, emit};
use crate::socket::Socket;

const ABOUT: &str = "a WireGuard device";
/// Maximum number of changed peers in one request. The attribute that contains them is limited to
/// 64 KiB, and a dual-stack peer takes about 200 bytes.
const PEERS_PER_REQUEST: usize = 100;
/// The key of a temporary peer that we use to take allowed IPs away from other peers. Replacing a
/// peer's list would briefly empty it, and only recent kernels can remove individual addresses. No
/// real key has the highest bit set (RFC 7748, section 5).
const DISCARDED: PublicKey = [0xff; 32];

pub type PublicKey = [u8; 32];

/// A private key. The `Debug` output does not contain the key.
#[derive(Clone, PartialEq, Eq)]
pub struct PrivateKey(pub [u8; 32]);

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("PrivateKey")
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeviceConfig {
    /// The public key that corresponds to the private key; `None` if the device has none.
    pub public_key: Option<PublicKey>,
    /// The UDP listen port.
    pub port: u16,
    pub peers: BTreeMap<PublicKey, Peer>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    /// Where packets are sent: the configured address, or the source of the last valid packet.
    pub endpoint: Option<SocketAddr>,
    /// The peer's addresses inside the tunnel. Packets from any other source are dropped.
    pub allowed_ips: BTreeSet<IpNetwork>,
    /// The time of the last completed handshake, since the epoch; `None` if there was none.
    pub last_handshake: Option<Duration>,
    /// The keepalive interval in seconds; 0 disables keepalives.
    pub keepalive: u16,
    /// Received bytes.
    pub received: u64,
    /// Sent bytes.
    pub sent: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeviceChange {
    /// Replaces the private key, and removes all peers.
    SetKey(PrivateKey),
    SetPort(u16),
    /// Adds a peer or replaces its settings, and starts a handshake. Any other peer that has one of
    /// the allowed IPs loses it.
    SetPeer {
        key: PublicKey,
        /// Where packets are sent; `None` if the peer has to send first.
        endpoint: Option<SocketAddr>,
        /// See [`Peer::keepalive`].
        keepalive: u16,
        /// The peer's addresses within the tunnel.
        allowed_ips: BTreeSet<IpNetwork>,
    },
    /// Sets an existing peer's endpoint. Unlike [`DeviceChange::SetPeer`], this drops no packets.
    SetEndpoint(PublicKey, SocketAddr),
    /// Sets [`Peer::keepalive`] of an existing peer.
    SetKeepalive(PublicKey, u16),
    /// Adds allowed IPs to an existing peer without dropping any packets.
    AddAllowedIps(PublicKey, BTreeSet<IpNetwork>),
    /// Removes allowed IPs from whichever peers have them, without disrupting other addresses.
    RemoveAllowedIps(BTreeSet<IpNetwork>),
    RemovePeer(PublicKey),
}

/// A generic netlink socket for the WireGuard devices of one network namespace.
#[derive(Debug)]
pub struct Handle {
    socket: Socket,
    /// The message type, which the kernel assigns when it loads the module.
    family: u16,
}

impl Handle {
    /// Opens a handle in the network namespace of the calling thread. Loads the kernel module.
    ///
    /// # Errors
    /// `ENOENT` if the kernel does not support WireGuard.
    pub fn new() -> Result<Self> {
        let (socket, family) = generic::open(WireguardMessage::family_name())?;
        Ok(Self { socket, family })
    }

    /// The configuration of a device; `None` if it does not exist. Equivalent to
    /// `wg show NAME dump`.
    pub fn device(&mut self, index: u32) -> Result<Option<DeviceConfig>> {
        let query = message(
            WireguardCmd::GetDevice,
            vec![WireguardAttribute::IfIndex(index)],
        );
        let parts = self
            .socket
            .dump(self.family, &emit(&query), ABOUT, |_, payload| {
                parse(payload).map(Some)
            });
        let parts = match parts {
            Err(error) if error.is_not_found() => return Ok(None),
            parts => parts?,
        };
        let mut device = DeviceConfig::default();
        for attribute in parts.into_iter().flat_map(|part| part.attributes) {
            match attribute {
                WireguardAttribute::PublicKey(key) => device.public_key = Some(key),
                WireguardAttribute::ListenPort(port) => device.port = port,
                WireguardAttribute::Peers(peers) => {
                    for peer in peers {
                        device.merge_peer(peer.0);
                    }
                }
                _ => {}
            }
        }
        Ok(Some(device))
    }

    /// Changes a device, with one request for many peers. Equivalent to `wg set NAME …`.
    ///
    /// # Errors
    /// The kernel's error for the first request that failed.
    pub fn change(&mut self, index: u32, changes: &[DeviceChange]) -> Result<()> {
        // An address can only belong to one peer, so `RemoveAllowedIps` moves its addresses to
        // `DISCARDED`, which we remove at the end.
        let remove_temporary_peer = DeviceChange::RemovePeer(DISCARDED);
        let mut all_changes: Vec<&DeviceChange> = changes.iter().collect();
        if changes
            .iter()
            .any(|change| matches!(change, DeviceChange::RemoveAllowedIps(_)))
        {
            all_changes.push(&remove_temporary_peer);
        }
        let mut requests = Vec::new();
        for chunk in all_changes.chunks(PEERS_PER_REQUEST) {
            let message = message(WireguardCmd::SetDevice, device_attributes(index, chunk));
            let object = format!("WireGuard device {index}");
            requests.push(Request::new(self.family, 0, &message, "change", object));
        }
        self.socket.execute(&requests)
    }
}

/// The attributes of one request that applies `changes` to the device `index`.
fn device_attributes(index: u32, changes: &[&DeviceChange]) -> Vec<WireguardAttribute> {
    let mut attributes = vec![WireguardAttribute::IfIndex(index)];
    let mut peers = Vec::new();
    for change in changes {
        match change {
            DeviceChange::SetKey(key) => attributes.extend([
                WireguardAttribute::Flags(WireguardDeviceFlags::ReplacePeers),
                WireguardAttribute::PrivateKey(key.0),
            ]),
            DeviceChange::SetPort(port) => attributes.push(WireguardAttribute::ListenPort(*port)),
            DeviceChange::SetPeer {
                key,
                endpoint,
                keepalive,
                allowed_ips,
            } => peers.extend(peer_replacement(*key, *endpoint, *keepalive, allowed_ips)),
            DeviceChange::SetEndpoint(key, endpoint) => {
                peers.push(peer_update(
                    *key,
                    WireguardPeerAttribute::Endpoint(*endpoint),
                ));
            }
            DeviceChange::SetKeepalive(key, seconds) => {
                let keepalive = WireguardPeerAttribute::PersistentKeepalive(*seconds);
                peers.push(peer_update(*key, keepalive));
            }
            DeviceChange::AddAllowedIps(key, networks) => {
                peers.push(peer_update(*key, allowed_ips_attribute(networks)));
            }
            // This takes the addresses from their peers. `Handle::change` then removes `DISCARDED`.
            DeviceChange::RemoveAllowedIps(networks) => peers.push(WireguardPeer(vec![
                WireguardPeerAttribute::PublicKey(DISCARDED),
                allowed_ips_attribute(networks),
            ])),
            DeviceChange::RemovePeer(key) => peers.push(WireguardPeer(vec![
                WireguardPeerAttribute::PublicKey(*key),
                WireguardPeerAttribute::Flags(WireguardPeerFlags::RemoveMe),
            ])),
        }
    }
    if !peers.is_empty() {
        attributes.push(WireguardAttribute::Peers(peers));
    }
    attributes
}

impl DeviceConfig {
    /// Adds a peer from the kernel's reply, or completes it: the kernel repeats a peer in the next
    /// message if its allowed addresses do not fit into one.
    fn merge_peer(&mut self, attributes: Vec<WireguardPeerAttribute>) {
        let key = attributes.iter().find_map(|attribute| match attribute {
            WireguardPeerAttribute::PublicKey(key) => Some(*key),
            _ => None,
        });
        let Some(key) = key else { return };
        let peer = self.peers.entry(key).or_default();
        for attribute in attributes {
            match attribute {
                WireguardPeerAttribute::Endpoint(endpoint) => peer.endpoint = Some(endpoint),
                WireguardPeerAttribute::PersistentKeepalive(seconds) => peer.keepalive = seconds,
                WireguardPeerAttribute::RxBytes(bytes) => peer.received = bytes,
                WireguardPeerAttribute::TxBytes(bytes) => peer.sent = bytes,
                WireguardPeerAttribute::LastHandshake(time) => {
                    // 0 means that there was no handshake. A time before the epoch counts as none,
                    // too.
                    let seconds = u64::try_from(time.seconds).unwrap_or(0);
                    peer.last_handshake =
                        Some(Duration::from_secs(seconds)).filter(|time| !time.is_zero());
                }
                WireguardPeerAttribute::AllowedIps(networks) => {
                    peer.allowed_ips
                        .extend(networks.iter().filter_map(parse_allowed_ip));
                }
                _ => {}
            }
        }
    }
}

/// The two list entries for [`DeviceChange::SetPeer`]. The first one switches keepalives on if the
/// peer has an endpoint: the kernel then sends one at once, which starts a handshake (`set_peer` in
/// drivers/net/wireguard/netlink.c). The second one sets the real interval.
fn peer_replacement(
    key: PublicKey,
    endpoint: Option<SocketAddr>,
    keepalive: u16,
    allowed_ips: &BTreeSet<IpNetwork>,
) -> [WireguardPeer; 2] {
    let mut attributes = vec![
        WireguardPeerAttribute::PublicKey(key),
        WireguardPeerAttribute::Flags(WireguardPeerFlags::ReplaceAllowedIps),
        allowed_ips_attribute(allowed_ips),
    ];
    if let Some(endpoint) = endpoint {
        attributes.extend([
            WireguardPeerAttribute::Endpoint(endpoint),
            WireguardPeerAttribute::PersistentKeepalive(u16::MAX),
        ]);
    }
    [
        WireguardPeer(attributes),
        peer_update(key, WireguardPeerAttribute::PersistentKeepalive(keepalive)),
    ]
}

/// The list entry that changes one attribute of a peer, if that peer exists.
fn peer_update(key: PublicKey, attribute: WireguardPeerAttribute) -> WireguardPeer {
    WireguardPeer(vec![
        WireguardPeerAttribute::PublicKey(key),
        WireguardPeerAttribute::Flags(WireguardPeerFlags::UpdateOnly),
        attribute,
    ])
}

fn allowed_ips_attribute(networks: &BTreeSet<IpNetwork>) -> WireguardPeerAttribute {
    let allowed_ips = networks.iter().map(|network| {
        let family = match network {
            IpNetwork::V4(_) => WireguardAddressFamily::Ipv4,
            IpNetwork::V6(_) => WireguardAddressFamily::Ipv6,
        };
        WireguardAllowedIp(vec![
            WireguardAllowedIpAttr::Family(family),
            WireguardAllowedIpAttr::IpAddr(network.network()),
            WireguardAllowedIpAttr::Cidr(network.prefix()),
        ])
    });
    WireguardPeerAttribute::AllowedIps(allowed_ips.collect())
}

/// `None` if the address or the prefix length is missing or invalid, which the kernel never sends.
fn parse_allowed_ip(attributes: &WireguardAllowedIp) -> Option<IpNetwork> {
    let mut address = None;
    let mut prefix = None;
    for attribute in &attributes.0 {
        match attribute {
            WireguardAllowedIpAttr::IpAddr(ip) => address = Some(*ip),
            WireguardAllowedIpAttr::Cidr(length) => prefix = Some(*length),
            _ => {}
        }
    }
    IpNetwork::new(address?, prefix?).ok()
}

fn message(
    cmd: WireguardCmd,
    attributes: Vec<WireguardAttribute>,
) -> GenlMessage<WireguardMessage> {
    GenlMessage::from_payload(WireguardMessage { cmd, attributes })
}

fn parse(payload: &[u8]) -> Result<WireguardMessage> {
    let header = GenlHeader::parse(payload).map_err(Error::decode(ABOUT))?;
    WireguardMessage::parse_with_param(skip(payload, HEADER_LENGTH), header)
        .map_err(Error::decode(ABOUT))
}
