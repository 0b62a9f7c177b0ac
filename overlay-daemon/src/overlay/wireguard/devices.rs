//! Creates and configures the WireGuard devices.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use base::Protocol;
use curve25519_dalek::MontgomeryPoint;
use gossip::transit::is_private;
use ipnetwork::IpNetwork;
use netlink::link::{self, Wireguard};
use netlink::wireguard::{self, DeviceChange, DeviceConfig, Peer, PrivateKey, PublicKey};
use netlink::{Handle, Link, address, tc};
use nix::errno::Errno;
use node_api::config::{Config, FastPath};
use node_api::names::TUNNELS;
use tracing::{debug, info};

use crate::overlay::stale::StaleObjects;
use crate::overlay::sysctls;
use crate::overlay::wireguard::first_handshakes::FirstHandshakes;
use crate::overlay::wireguard::state::{Endpoint, TunnelPeer, TunnelState};
use crate::overlay::wireguard::tunnel_device::TunnelDevice;
use crate::system::port_holder::port_holder;
use crate::system::tcx::lacks_tcx;

const KIND: &str = "wireguard";
/// The keepalive interval. NAT routers and stateful firewalls may forget an idle flow after 30 s,
/// and only an outgoing packet restores it. Either node may be behind such a router, so both send
/// keepalives.
pub(super) const KEEPALIVE_SECONDS: u16 = 20;

/// The private key of this node's WireGuard devices.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnKey(pub PrivateKey);

impl OwnKey {
    pub fn public(&self) -> PublicKey {
        MontgomeryPoint::mul_base_clamped(self.0.0).to_bytes()
    }
}

#[derive(Debug)]
pub struct DesiredTunnels<'a> {
    pub config: &'a Config,
    pub key: &'a OwnKey,
    /// The state on which the plan is based.
    pub state: &'a TunnelState,
    /// The peers by name.
    pub peers: &'a BTreeMap<String, TunnelPeer>,
    /// The devices' addresses. They match the VXLAN device's, so that peers see the same source
    /// address on either path.
    pub addresses: Option<&'a BTreeSet<IpNetwork>>,
    /// The MTU in bytes of the device for direct packets.
    pub mtu: u32,
    /// The MTU in bytes of the device for relayed packets.
    pub relayed_mtu: u32,
    /// Whether to remove peers that aren't in `peers`.
    pub stale: StaleObjects,
}

impl DesiredTunnels<'_> {
    fn mtu(&self, device: TunnelDevice) -> u32 {
        match device {
            TunnelDevice::Direct => self.mtu,
            TunnelDevice::Relayed => self.relayed_mtu,
        }
    }
}

/// The keepalive interval in seconds for a peer on `device`, or 0 for none.
fn keepalive(device: TunnelDevice, peer: &TunnelPeer) -> u16 {
    // While a pair is plain, no other packet would start the handshake through a relay.
    let is_awaited = peer.awaits_handshake && device == peer.device;
    if is_awaited || device == TunnelDevice::Direct && peer.needs_encryption {
        KEEPALIVE_SECONDS
    } else {
        0
    }
}

/// Reads and changes the devices.
#[derive(Debug)]
pub struct Tunnels {
    handle: wireguard::Handle,
    observed: [Option<ObservedTunnel>; 2],
    first_handshakes: [FirstHandshakes; 2],
    /// For each device, why it isn't using its configured port, if it isn't.
    port_conflicts: [Option<String>; 2],
}

#[derive(Debug)]
struct ObservedTunnel {
    link: Link,
    addresses: BTreeSet<IpNetwork>,
    device: DeviceConfig,
}

impl Tunnels {
    /// Opens the WireGuard netlink socket.
    ///
    /// # Errors
    /// If the kernel does not support WireGuard.
    pub fn new() -> netlink::Result<Self> {
        Ok(Self {
            handle: wireguard::Handle::new()?,
            observed: Default::default(),
            first_handshakes: Default::default(),
            port_conflicts: Default::default(),
        })
    }

    pub fn refresh(&mut self, route: &mut Handle) -> netlink::Result<()> {
        for device in TunnelDevice::ALL {
            self.observed[device.position()] = self.read(route, device.name())?;
        }
        Ok(())
    }

    /// Reads the named link, or returns `None` if it is missing. A link of another kind is treated
    /// as a device with no key and no peers.
    fn read(&mut self, route: &mut Handle, name: &str) -> netlink::Result<Option<ObservedTunnel>> {
        let Some(link) = route.link(name)? else {
            return Ok(None);
        };
        let device = if link.kind.as_deref() == Some(KIND) {
            self.handle.device(link.index)?
        } else {
            None
        };
        let addresses = route.addresses(Some(link.index))?.into_iter();
        Ok(Some(ObservedTunnel {
            addresses: addresses.map(|address| address.network).collect(),
            device: device.unwrap_or_default(),
            link,
        }))
    }

    /// The interface indices; `None` for missing devices.
    pub fn indices(&self) -> [Option<u32>; 2] {
        let index = |observed: &Option<ObservedTunnel>| Some(observed.as_ref()?.link.index);
        self.observed.each_ref().map(index)
    }

    /// Why devices do not use their configured ports.
    pub fn port_conflicts(&self) -> impl Iterator<Item = &String> {
        self.port_conflicts.iter().flatten()
    }

    /// Computes [`TunnelState::established`] as of the last [`Self::refresh`]. Handshakes on a
    /// device whose key is about to change don't count.
    pub fn established(&self, own: PublicKey) -> [BTreeSet<PublicKey>; 2] {
        TunnelDevice::ALL.map(|device| match &self.observed[device.position()] {
            Some(found) if found.device.public_key == Some(own) => {
                let peers = found.device.peers.iter();
                peers
                    .filter(|(_, peer)| peer.last_handshake.is_some())
                    .map(|(key, _)| *key)
                    .collect()
            }
            _ => BTreeSet::new(),
        })
    }

    /// Computes [`TunnelState::endpoints`] as of the last [`Self::refresh`].
    pub fn endpoints(&self) -> BTreeMap<PublicKey, SocketAddr> {
        let direct = self.observed[TunnelDevice::Direct.position()].iter();
        direct
            .flat_map(|found| &found.device.peers)
            .filter(|(_, peer)| peer.last_handshake.is_some())
            .filter_map(|(key, peer)| Some((*key, peer.endpoint?)))
            .collect()
    }

    /// Writes the differences, and returns the number of changes.
    pub fn write(
        &mut self,
        route: &mut Handle,
        desired: &DesiredTunnels,
    ) -> netlink::Result<usize> {
        let mut count = 0;
        for device in TunnelDevice::ALL {
            // The device for relayed packets is created when the first peer has a relay.
            let is_unneeded = device == TunnelDevice::Relayed
                && self.observed[device.position()].is_none()
                && desired.peers.values().all(|peer| peer.relay.is_none());
            if is_unneeded {
                continue;
            }
            let observed = match self.observed[device.position()].take() {
                Some(found) if found.link.kind.as_deref() == Some(KIND) => Some(found),
                other => {
                    count += 1;
                    self.create(route, device, other, desired)?
                }
            };
            // Another program may have deleted the new device right away.
            if let Some(observed) = observed {
                count += self.configure(route, device, observed, desired)?;
            }
        }
        Ok(count)
    }

    /// Creates a device and reads it back. `obstacle` is a non-WireGuard link with the same name,
    /// which is deleted first.
    fn create(
        &mut self,
        route: &mut Handle,
        device: TunnelDevice,
        obstacle: Option<ObservedTunnel>,
        desired: &DesiredTunnels,
    ) -> netlink::Result<Option<ObservedTunnel>> {
        if let Some(obstacle) = obstacle {
            route.execute(vec![link::delete(obstacle.link.index)])?;
        }
        let name = device.name();
        let mtu = desired.mtu(device);
        route.execute(vec![Wireguard { name, mtu }.request()])?;
        info!(name, "created the WireGuard device {name}");
        sysctls::prepare_new_device(desired.config);
        let created = self.read(route, name)?;
        if let Some(created) = &created
            && desired.config.fast_path != FastPath::Off
        {
            prepare_for_fast_path(route, &created.link);
        }
        Ok(created)
    }

    /// Writes the port, the link settings, the key and the peers of one existing device. Returns
    /// the number of changes.
    fn configure(
        &mut self,
        route: &mut Handle,
        device: TunnelDevice,
        observed: ObservedTunnel,
        desired: &DesiredTunnels,
    ) -> netlink::Result<usize> {
        let index = observed.link.index;
        let requests = link_changes(&observed, device, desired);
        let mut changes = changes(&observed.device, device, desired);
        // A first handshake fails if both nodes start it at the same time. Retry it by re-adding
        // the peer, in a pass that has no other changes.
        let handshakes = &mut self.first_handshakes[device.position()];
        if changes.is_empty() {
            changes = handshakes.take_repetitions(&observed.device, Instant::now());
        } else {
            handshakes.record(&changes, Instant::now());
        }
        let has_new_port = self.set_port(device, &observed, device.port(desired.config))?;
        self.observed[device.position()] = Some(observed);
        let count = usize::from(has_new_port) + requests.len() + changes.len();
        if !requests.is_empty() {
            route.execute(requests)?;
        }
        if !changes.is_empty() {
            info!(
                name = device.name(),
                count = changes.len(),
                "updated the WireGuard device {}",
                device.name()
            );
            self.handle.change(index, &changes)?;
        }
        Ok(count)
    }

    /// Sets a device's UDP port, and returns whether it changed. Any local user can bind the
    /// configured port. The device then keeps the port that the kernel picked, and peers learn that
    /// port from its handshakes.
    fn set_port(
        &mut self,
        device: TunnelDevice,
        observed: &ObservedTunnel,
        port: u16,
    ) -> netlink::Result<bool> {
        let known = self.port_conflicts[device.position()].take();
        if observed.device.port == port {
            return Ok(false);
        }
        let changed = self
            .handle
            .change(observed.link.index, &[DeviceChange::SetPort(port)]);
        match changed {
            Err(error) if error.errno() == Some(Errno::EADDRINUSE) => {
                // Look up the port's holder only once, because that scans every process in /proc.
                self.port_conflicts[device.position()] = known.or_else(|| {
                    let holder = port_holder(Protocol::Udp, port);
                    let name = device.name();
                    Some(format!(
                        "{holder} holds UDP port {port}: {name} uses another one"
                    ))
                });
                Ok(false)
            }
            Err(error) => Err(error),
            Ok(()) => Ok(true),
        }
    }
}

/// Without tcx, the fast path needs the qdisc `clsact`. Adding it drops packets for a moment, so a
/// device gets it before its first peer.
fn prepare_for_fast_path(route: &mut Handle, link: &Link) {
    if !lacks_tcx(link.index) {
        return;
    }
    if let Err(error) = route.execute(vec![tc::add_clsact_qdisc(link.index)]) {
        debug!(%error, name = %link.name, "cannot prepare a WireGuard device for the fast path");
    }
}

/// Deletes all WireGuard devices. Returns whether there were any.
pub fn delete_all(route: &mut Handle) -> netlink::Result<bool> {
    let mut requests = Vec::new();
    for name in TUNNELS {
        let link = route.link(name)?;
        requests.extend(link.map(|link| link::delete(link.index)));
    }
    let exist = !requests.is_empty();
    if exist {
        route.execute(requests)?;
    }
    Ok(exist)
}

/// Returns the requests that fix a device's MTU, link state and addresses.
fn link_changes(
    observed: &ObservedTunnel,
    device: TunnelDevice,
    desired: &DesiredTunnels,
) -> Vec<netlink::Request> {
    let index = observed.link.index;
    let mut requests = Vec::new();
    if observed.link.mtu != desired.mtu(device) {
        requests.push(link::set_mtu(index, desired.mtu(device)));
    }
    if !observed.link.up {
        requests.push(link::set_up(index));
    }
    let mut wanted = desired.addresses.cloned().unwrap_or_default();
    if device == TunnelDevice::Direct {
        wanted.extend(desired.state.transit_addresses());
    }
    wanted.retain(|address| address.is_ipv4() || desired.state.has_ipv6);
    let flags = address::Flags {
        nodad: true,
        noprefixroute: true,
        optimistic: false,
    };
    let missing = wanted.difference(&observed.addresses);
    requests.extend(missing.map(|network| address::add(index, *network, flags)));
    let stale = observed.addresses.difference(&wanted);
    requests.extend(stale.map(|network| address::delete(index, *network)));
    requests
}

/// Returns the changes that bring a device's key and peers to the desired state.
fn changes(
    observed: &DeviceConfig,
    device: TunnelDevice,
    desired: &DesiredTunnels,
) -> Vec<DeviceChange> {
    let DesiredTunnels { state, peers, .. } = desired;
    let mut changes = Vec::new();
    // If the device gets a new key, treat it as having no peers.
    let gets_new_key = observed.public_key != Some(state.own);
    if gets_new_key {
        changes.push(DeviceChange::SetKey(desired.key.0.clone()));
    }
    let mut wanted = BTreeSet::new();
    for peer in peers.values() {
        // Skip peers that this device doesn't serve.
        let Some(endpoint) = peer.endpoint(device) else {
            continue;
        };
        let key = peer.key;
        wanted.insert(key);
        let found = if gets_new_key {
            None
        } else {
            observed.peers.get(&key)
        };
        let current = last_endpoint(observed, peer);
        let endpoint = match endpoint {
            // Keep the port of the peer's last packet, which may not be the configured one: see
            // `Tunnels::set_port`.
            Endpoint::Host(ip) => current
                .filter(|current| current.ip() == ip || may_translate(current.ip(), ip, peer))
                .or(Some(SocketAddr::new(ip, device.port(desired.config)))),
            // A hidden peer is reached at the source of its last packet. A hole-punching attempt
            // overrides that address. Once the attempt has succeeded, the punched address is only
            // the initial value.
            Endpoint::Learned => current,
            Endpoint::Attempt(address) => Some(address),
            Endpoint::Punched(address) => current.or(Some(address)),
        };
        let settings = Peer {
            endpoint,
            allowed_ips: peer.allowed_ips(device),
            keepalive: keepalive(device, peer),
            ..Peer::default()
        };
        changes.extend(peer_changes(key, found, settings));
    }
    if !gets_new_key && desired.stale == StaleObjects::Delete {
        let stale = observed.peers.keys().filter(|key| !wanted.contains(*key));
        changes.extend(stale.map(|key| DeviceChange::RemovePeer(*key)));
    }
    // An address may move from one peer to another, so removals go first. `false` sorts first, and
    // the sort is stable.
    changes.sort_by_key(|change| !matches!(change, DeviceChange::RemoveAllowedIps(_)));
    changes
}

/// Whether `seen`, the source of a peer's packets, may be the NAT router in front of its address
/// `own`. Only that endpoint then reaches the peer.
fn may_translate(seen: IpAddr, own: IpAddr, peer: &TunnelPeer) -> bool {
    peer.may_be_behind_nat
        && seen.is_ipv4() == own.is_ipv4()
        && is_private(own)
        && !is_private(seen)
}

/// Returns the endpoint at which the device last reached `peer`. The endpoint stays valid when
/// either node replaces its key. For a hidden peer, it is the only address to which we can send the
/// next handshake.
fn last_endpoint(observed: &DeviceConfig, peer: &TunnelPeer) -> Option<SocketAddr> {
    if let Some(found) = observed.peers.get(&peer.key) {
        return found.endpoint;
    }
    // The peer has a new key. Find its old entry by its transit address, which derives from the
    // node's signing key and so does not change.
    let transit_ip = peer.transit_ips.first()?;
    let mut peers = observed.peers.values();
    peers
        .find(|former| former.allowed_ips.contains(transit_ip))?
        .endpoint
}

/// Returns the changes that give a peer the `wanted` settings. A peer that has completed a
/// handshake is updated incrementally instead of being replaced, so that no packets to its
/// unchanged addresses are lost.
fn peer_changes(key: PublicKey, found: Option<&Peer>, wanted: Peer) -> Vec<DeviceChange> {
    let Peer {
        endpoint,
        allowed_ips,
        keepalive,
        ..
    } = wanted;
    let is_kept =
        |found: &&Peer| found.allowed_ips == allowed_ips || found.last_handshake.is_some();
    let Some(found) = found.filter(is_kept) else {
        return vec![DeviceChange::SetPeer {
            key,
            endpoint,
            keepalive,
            allowed_ips,
        }];
    };
    let removed = &found.allowed_ips - &allowed_ips;
    let added = &allowed_ips - &found.allowed_ips;
    let mut changes = Vec::new();
    if let Some(endpoint) = endpoint
        && found.endpoint != Some(endpoint)
    {
        changes.push(DeviceChange::SetEndpoint(key, endpoint));
    }
    if keepalive != found.keepalive {
        changes.push(DeviceChange::SetKeepalive(key, keepalive));
    }
    if !removed.is_empty() {
        changes.push(DeviceChange::RemoveAllowedIps(removed));
    }
    if !added.is_empty() {
        changes.push(DeviceChange::AddAllowedIps(key, added));
    }
    changes
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn peer_with_a_new_key_keeps_its_endpoint() {
        let transit_ips = BTreeSet::from(["fd68:6564::1/128".parse().unwrap()]);
        let former = Peer {
            endpoint: Some("192.0.2.1:40000".parse().unwrap()),
            allowed_ips: transit_ips.clone(),
            ..Peer::default()
        };
        let device = DeviceConfig {
            peers: [([1; 32], former.clone())].into(),
            ..DeviceConfig::default()
        };
        let address = Some([192, 0, 2, 2].into());
        let mut peer = TunnelState::default().peer("a", [2; 32], address).unwrap();
        assert_eq!(last_endpoint(&device, &peer), None);
        peer.transit_ips = transit_ips;
        assert_eq!(last_endpoint(&device, &peer), former.endpoint);
    }

    #[test]
    fn only_the_differences_of_a_connected_peer_are_written() {
        let [kept, old, new] =
            ["10.0.0.0/24", "fd00::1/128", "fd00::2/128"].map(|text| text.parse().unwrap());
        let [found, wanted] = [old, new].map(|transit| Peer {
            allowed_ips: [kept, transit].into(),
            last_handshake: Some(Duration::from_secs(1)),
            ..Peer::default()
        });
        let changes = peer_changes([1; 32], Some(&found), wanted);
        let [
            DeviceChange::RemoveAllowedIps(removed),
            DeviceChange::AddAllowedIps(_, added),
        ] = &changes[..]
        else {
            panic!("{changes:?}");
        };
        assert_eq!([removed, added], [&[old].into(), &[new].into()]);
    }
}
