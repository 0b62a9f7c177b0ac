//! The WireGuard devices. Each node has two: one carries the traffic, and the key of the other one can be replaced.
//!
//! Packets to a peer use a device after its first handshake with that peer, so that both nodes know each other's keys.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Instant;

use curve25519_dalek::MontgomeryPoint;
use gossip::TunnelKeys;
use ipnetwork::IpNetwork;
use netlink::link::{self, Wireguard};
use netlink::wireguard::{self, Change, Device, PrivateKey, PublicKey};
use netlink::{Handle, Link, address};
use nix::errno::Errno;
use tracing::info;

use crate::config::{Config, Encryption};
use crate::model::names::TUNNELS;
use crate::reconcile::first_handshakes::FirstHandshakes;
use crate::reconcile::plan::Desired;
use crate::reconcile::tunnel_state::{TunnelPeer, TunnelState};
use crate::reconcile::underlay::{Underlay, is_ipv6_enabled};
use crate::system::port_holder::{Protocol, port_holder};

const KIND: &str = "wireguard";

/// The private keys of this node's WireGuard devices.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnKeys {
    /// The key of each device; usually the same one.
    pub private: [PrivateKey; 2],
    /// See [`TunnelKeys::uses_second`].
    pub uses_second: bool,
}

impl OwnKeys {
    /// The public keys.
    pub fn public(&self) -> TunnelKeys {
        TunnelKeys {
            keys: self.private.each_ref().map(public_key),
            uses_second: self.uses_second,
        }
    }
}

fn public_key(private: &PrivateKey) -> PublicKey {
    MontgomeryPoint::mul_base_clamped(private.0).to_bytes()
}

/// Reads and changes the devices.
#[derive(Debug)]
pub struct Tunnels {
    handle: wireguard::Handle,
    observed: [Option<Observed>; 2],
    first_handshakes: [FirstHandshakes; 2],
    /// Why each device does not use its port, if so.
    port_conflicts: [Option<String>; 2],
}

#[derive(Debug)]
struct Observed {
    link: Link,
    addresses: BTreeSet<IpNetwork>,
    device: Device,
}

impl Tunnels {
    /// `None` if encryption is off.
    ///
    /// # Errors
    /// If the kernel does not support WireGuard.
    pub fn new(config: &Config) -> netlink::Result<Option<Self>> {
        match config.encryption {
            Encryption::Off => Ok(None),
            Encryption::Preferred | Encryption::Required => Ok(Some(Self {
                handle: wireguard::Handle::new()?,
                observed: [None, None],
                first_handshakes: Default::default(),
                port_conflicts: [None, None],
            })),
        }
    }

    /// Reads the devices.
    ///
    /// # Errors
    /// The kernel's error.
    pub fn refresh(&mut self, route: &mut Handle) -> netlink::Result<()> {
        for (number, name) in TUNNELS.into_iter().enumerate() {
            self.observed[number] = self.read(route, name)?;
        }
        Ok(())
    }

    fn read(&mut self, route: &mut Handle, name: &str) -> netlink::Result<Option<Observed>> {
        let Some(link) = route.link(name)? else {
            return Ok(None);
        };
        let device = match link.kind.as_deref() == Some(KIND) {
            true => self.handle.device(link.index)?,
            false => None,
        };
        let addresses = route.addresses(Some(link.index))?.into_iter();
        Ok(Some(Observed {
            addresses: addresses.map(|address| address.network).collect(),
            device: device.unwrap_or_default(),
            link,
        }))
    }

    /// The interface indices; `None` for missing devices.
    pub fn indices(&self) -> [Option<u32>; 2] {
        let index = |observed: &Option<Observed>| Some(observed.as_ref()?.link.index);
        self.observed.each_ref().map(index)
    }

    /// Why devices do not use their configured ports.
    pub fn port_conflicts(&self) -> impl Iterator<Item = &String> {
        self.port_conflicts.iter().flatten()
    }

    /// The state after the last [`Self::refresh`]. The handshakes of a device whose key changes do not count.
    pub fn state(&self, own: &OwnKeys, underlay: &Underlay, config: &Config) -> TunnelState {
        let public = own.public();
        let established = |number: usize| {
            let device = self.observed[number].as_ref().map(|found| &found.device);
            let device = device.filter(|device| device.public_key == Some(public.keys[number]));
            let peers = device.into_iter().flat_map(|device| &device.peers);
            let peers = peers.filter(|(_, peer)| peer.last_handshake.is_some());
            peers.map(|(key, _)| *key).collect()
        };
        let mut names = TUNNELS.into_iter();
        TunnelState {
            own: public,
            has_ipv6: underlay.tunnel_mtu() >= 1280
                && names.all(|name| is_ipv6_enabled(config, name)),
            established: [established(0), established(1)],
        }
    }

    /// Writes the differences, and returns the number of changes. Removes peers only if `deletes_stale`.
    ///
    /// # Errors
    /// The kernel's error.
    pub fn write(
        &mut self,
        route: &mut Handle,
        desired: &Desired,
        (own, underlay, config): (&OwnKeys, &Underlay, &Config),
        deletes_stale: bool,
    ) -> netlink::Result<usize> {
        let mut count = 0;
        let state = underlay.tunnels.clone().unwrap_or_default();
        for (number, name) in TUNNELS.into_iter().enumerate() {
            let mtu = underlay.tunnel_mtu();
            let observed = self.observed[number].take();
            let wrong = observed
                .as_ref()
                .filter(|found| found.link.kind.as_deref() != Some(KIND));
            if let Some(wrong) = wrong {
                route.execute(vec![link::delete(wrong.link.index)])?;
            }
            let observed = match observed.filter(|found| found.link.kind.as_deref() == Some(KIND)) {
                Some(observed) => observed,
                None => {
                    route.execute(vec![Wireguard { name, mtu }.request()])?;
                    info!(name, "WireGuard device created");
                    count += 1;
                    let Some(observed) = self.read(route, name)? else {
                        continue;
                    };
                    observed
                }
            };
            let index = observed.link.index;
            let requests = link_changes(&observed, desired, mtu, state.has_ipv6);
            let port = config.wireguard_port + u16::from(number == 1);
            let mut changes = changes(
                &observed.device,
                &desired.tunnel_peers,
                (&state, number),
                (&own.private[number], port),
            );
            changes.retain(|change| deletes_stale || !matches!(change, Change::RemovePeer(_)));
            let handshakes = &mut self.first_handshakes[number];
            match changes.is_empty() {
                true => changes = handshakes.repetitions(&observed.device, Instant::now()),
                false => handshakes.record(&changes, Instant::now()),
            }
            count += usize::from(self.set_port(number, &observed, port)?);
            self.observed[number] = Some(observed);
            count += requests.len() + changes.len();
            if !requests.is_empty() {
                route.execute(requests)?;
            }
            if !changes.is_empty() {
                info!(name, count = changes.len(), "WireGuard device changed");
                self.handle.change(index, &changes)?;
            }
        }
        Ok(count)
    }

    /// Returns whether the port was changed. Any user can hold the configured one. The device then keeps the port that the kernel has
    /// selected, which peers learn from its handshakes.
    fn set_port(&mut self, number: usize, observed: &Observed, port: u16) -> netlink::Result<bool> {
        let known = self.port_conflicts[number].take();
        if observed.device.port == port {
            return Ok(false);
        }
        match self
            .handle
            .change(observed.link.index, &[Change::SetPort(port)])
        {
            Err(error) if error.errno() == Some(Errno::EADDRINUSE) => {
                self.port_conflicts[number] = known.or_else(|| {
                    let holder = port_holder(Protocol::Udp, port);
                    let name = TUNNELS[number];
                    Some(format!(
                        "{holder} holds UDP port {port}: {name} uses another one"
                    ))
                });
                Ok(false)
            }
            changed => changed.map(|()| true),
        }
    }
}

/// Deletes the devices, which an earlier configuration has created. Returns whether there were any.
///
/// # Errors
/// The kernel's error.
pub fn delete(route: &mut Handle) -> netlink::Result<bool> {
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

/// The changes of MTU, state and addresses.
fn link_changes(
    observed: &Observed,
    desired: &Desired,
    mtu: u32,
    has_ipv6: bool,
) -> Vec<netlink::Request> {
    let index = observed.link.index;
    let mut requests = Vec::new();
    if observed.link.mtu != mtu {
        requests.push(link::set_mtu(index, mtu));
    }
    if !observed.link.up {
        requests.push(link::set_up(index));
    }
    // The same addresses as the VXLAN device, so that peers see the same source of this node's packets.
    let wanted = desired.devices.first().map(|device| &device.addresses);
    let wanted: BTreeSet<IpNetwork> = wanted
        .into_iter()
        .flatten()
        .filter(|address| address.is_ipv4() || has_ipv6)
        .copied()
        .collect();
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

/// The changes of a device, from its state to the desired one.
fn changes(
    observed: &Device,
    peers: &BTreeMap<String, TunnelPeer>,
    (state, number): (&TunnelState, usize),
    (key, port): (&PrivateKey, u16),
) -> Vec<Change> {
    let mut changes = Vec::new();
    let is_new = observed.public_key != Some(state.own.keys[number]);
    if is_new {
        changes.push(Change::SetKey(key.clone()));
    }
    let wanted: BTreeMap<&PublicKey, &TunnelPeer> = peers
        .values()
        .map(|peer| (&peer.keys.keys[number], peer))
        .collect();
    for (key, peer) in &wanted {
        let endpoint = SocketAddr::new(peer.endpoint, port);
        match observed.peers.get(*key).filter(|_| !is_new) {
            None if !state.needs(number, &peer.keys) => {}
            Some(found) if found.allowed_ips == peer.allowed_ips => {
                // The port is that of the peer's last packet: see `Tunnels::set_port`.
                if found.endpoint.map(|found| found.ip()) != Some(peer.endpoint) {
                    changes.push(Change::SetEndpoint(**key, endpoint));
                }
            }
            _ => changes.push(Change::SetPeer {
                key: **key,
                endpoint,
                allowed_ips: peer.allowed_ips.clone(),
            }),
        }
    }
    if !is_new {
        let stale = observed
            .peers
            .keys()
            .filter(|key| !wanted.contains_key(key));
        changes.extend(stale.map(|key| Change::RemovePeer(*key)));
    }
    changes
}
