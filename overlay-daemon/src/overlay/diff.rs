//! Compares the observed state with the desired state, and lists the kernel changes needed.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use itertools::{Either, Itertools};
use netlink::link::{self, Vxlan};
use netlink::{Event, FdbEntry, Link, Mac, Neighbour, Nexthop, Request, Route, address};
use node_api::names::{DEVICES, PROTOCOL};

use crate::overlay::observed::{Observed, ObservedDevice};
use crate::overlay::plan::{AffectedKeys, Desired, Device, Interface, PeerNexthop, PeerRoute};
use crate::overlay::stale::StaleObjects;
use crate::overlay::wireguard::handovers::Handovers;

/// A change to one kernel object.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// Creates the VXLAN device with this number.
    CreateDevice(usize),
    /// Deletes a VXLAN device and, implicitly, all objects that refer to it.
    DeleteDevice(DeviceId),
    SetUp(DeviceId),
    SetDown(DeviceId),
    SetMtu(DeviceId, u32),
    SetMac(DeviceId, Mac),
    AddAddress(DeviceId, IpNetwork),
    DeleteAddress(DeviceId, IpNetwork),
    /// Adds an FDB entry, or replaces the first destination of its MAC address (`vxlan_fdb_replace`
    /// in drivers/net/vxlan/vxlan_core.c).
    ReplaceFdb(FdbEntry),
    DeleteFdb(FdbEntry),
    ReplaceNeighbour(Neighbour),
    DeleteNeighbour(Neighbour),
    /// Adds a nexthop. Fails if the id is taken, even by a nexthop that isn't ours.
    AddNexthop(Nexthop),
    ReplaceNexthop(Nexthop),
    DeleteNexthop(Nexthop),
    /// Adds a route. Unless [`Desired::appends_routes`] is set, this fails if any route to the
    /// destination exists, even one that isn't ours.
    AddRoute(Route),
    ReplaceRoute(Route),
    DeleteRoute(Route),
}

/// An existing VXLAN device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeviceId {
    pub name: &'static str,
    pub index: u32,
}

/// Returns the changes to the VXLAN devices themselves. Deleting a device that is merely unused is
/// left to [`stale`]. These changes can delete other objects, so the caller must reread the kernel
/// state afterwards.
pub fn devices(desired: &Desired, observed: &Observed, stale: StaleObjects) -> Vec<Change> {
    let mut changes = Vec::new();
    let mut creations = Vec::new();
    for (number, name) in DEVICES.into_iter().enumerate() {
        let wanted = desired.devices.get(number);
        if let Some(link) = &observed.devices[number].link {
            let id = DeviceId {
                name,
                index: link.index,
            };
            // A device's VXLAN attributes can't be changed in place. Also delete a device for which
            // this node has no underlay address.
            let is_reusable = link.vxlan == wanted.map(|device| device.info);
            if !is_reusable {
                changes.push(Change::DeleteDevice(id));
            } else if let Some(wanted) = wanted {
                // While stale objects are kept, leave the device up: a peer that we don't know yet
                // may be using it.
                let is_up =
                    desired.firewall.admits_vxlan() || (link.up && stale == StaleObjects::Keep);
                changes.extend(device_settings(wanted, is_up, link, id));
                continue;
            }
        }
        if desired.needs_device(number) {
            creations.push(Change::CreateDevice(number));
        }
    }
    // Delete before creating: the kernel allows only one device per VNI, port and address family.
    changes.extend(creations);
    changes
}

fn device_settings(wanted: &Device, is_up: bool, link: &Link, id: DeviceId) -> Vec<Change> {
    let mut changes = Vec::new();
    let has_other_mac = link.mac != Some(wanted.mac);
    // Take the device down to change its MAC. Otherwise it would keep the link-local address
    // derived from the old MAC. On a node that was cloned and renamed, that address is also the
    // gateway to the original node, and the kernel rejects a nexthop whose gateway is a local
    // address.
    if has_other_mac || (link.up && !is_up) {
        changes.push(Change::SetDown(id));
    }
    if has_other_mac {
        changes.push(Change::SetMac(id, wanted.mac));
    }
    if link.mtu != wanted.mtu {
        changes.push(Change::SetMtu(id, wanted.mtu));
    }
    if is_up && (has_other_mac || !link.up) {
        changes.push(Change::SetUp(id));
    }
    changes
}

/// Returns the changes that create or correct the desired objects, in dependency order. `uplink` is
/// an interface index. If `affected` is given, only those objects are compared. Objects that need a
/// missing VXLAN device are skipped.
pub fn missing(
    desired: &Desired,
    observed: &Observed,
    uplink: u32,
    affected: Option<&AffectedKeys>,
) -> Vec<Change> {
    let mut changes = Vec::new();
    for (wanted, found) in desired.devices.iter().zip(&observed.devices) {
        if let Some(index) = found.index() {
            missing_on_device(wanted, found, index, affected, &mut changes);
        }
    }
    missing_nexthops(desired, observed, uplink, affected, &mut changes);
    missing_routes(desired, observed, uplink, affected, &mut changes);
    changes
}

/// Returns the index of the nexthop's outgoing interface, or `None` if the device is missing.
fn interface_index(nexthop: &PeerNexthop, observed: &Observed, uplink: u32) -> Option<u32> {
    match nexthop.interface {
        Interface::Vxlan(device) => observed.index(device),
        Interface::Tunnel(device) => observed.tunnels[device.position()],
        Interface::Uplink => Some(uplink),
    }
}

/// Appends the changes for nexthops that are missing or different, unless their device is missing.
fn missing_nexthops(
    desired: &Desired,
    observed: &Observed,
    uplink: u32,
    affected: Option<&AffectedKeys>,
    changes: &mut Vec<Change>,
) {
    let keys = affected.map(|affected| &affected.nexthops);
    for (id, wanted, found) in join(&desired.nexthops, &observed.nexthops, keys) {
        let Some(dev) = interface_index(wanted, observed, uplink) else {
            continue;
        };
        let nexthop = Nexthop {
            id: *id,
            gw: wanted.gateway,
            dev,
            protocol: PROTOCOL,
            onlink: true,
        };
        match found {
            None => changes.push(Change::AddNexthop(nexthop)),
            Some(found) if *found != nexthop => changes.push(Change::ReplaceNexthop(nexthop)),
            Some(_) => {}
        }
    }
}

/// Appends the changes for routes that are missing or different, unless the device of their nexthop
/// is missing.
fn missing_routes(
    desired: &Desired,
    observed: &Observed,
    uplink: u32,
    affected: Option<&AffectedKeys>,
    changes: &mut Vec<Change>,
) {
    // In the common case that all devices exist, these flags save a nexthop lookup per route.
    let lacks_vxlan = (0..DEVICES.len())
        .any(|number| desired.needs_device(number) && observed.index(number).is_none());
    let lacks_tunnel = !desired.tunnel_peers.is_empty() && observed.tunnels.contains(&None);
    let has_device = |route: &PeerRoute| {
        let nexthop = desired.nexthops.get(&route.nexthop);
        nexthop.is_some_and(|nexthop| interface_index(nexthop, observed, uplink).is_some())
    };
    let keys = affected.map(|affected| &affected.routes);
    for (dst, wanted, found) in join(&desired.routes, &observed.routes, keys) {
        if (lacks_vxlan || lacks_tunnel) && !has_device(wanted) {
            continue;
        }
        let route = || Route {
            nexthop_id: Some(wanted.nexthop),
            mtu: wanted.mtu,
            table: wanted.table,
            protocol: Some(PROTOCOL),
            ..Route::to(*dst)
        };
        match found.map(Vec::as_slice) {
            None | Some([]) => changes.push(Change::AddRoute(route())),
            Some([found])
                if found.nexthop_id == Some(wanted.nexthop) && found.mtu == wanted.mtu => {}
            // Our routes sit behind the previous overlay's. A replace would hit the first route to
            // this destination, which isn't ours, so delete and add instead.
            Some(found) if desired.appends_routes => {
                changes.extend(found.iter().cloned().map(Change::DeleteRoute));
                changes.push(Change::AddRoute(route()));
            }
            Some(_) => changes.push(Change::ReplaceRoute(route())),
        }
    }
}

fn missing_on_device(
    wanted: &Device,
    found: &ObservedDevice,
    index: u32,
    affected: Option<&AffectedKeys>,
    changes: &mut Vec<Change>,
) {
    let id = DeviceId {
        name: wanted.name,
        index,
    };
    let addresses = wanted.addresses.difference(&found.addresses);
    changes.extend(addresses.map(|address| Change::AddAddress(id, *address)));

    let keys = affected.map(|affected| &affected.fdb);
    for (mac, dst, found) in join(&wanted.fdb, &found.fdb, keys) {
        let entry = FdbEntry {
            dev: index,
            mac: *mac,
            dst: *dst,
            port: wanted.peer_port,
            via: wanted.vpn_links.get(dst).copied(),
        };
        let found = found.map(Vec::as_slice).unwrap_or_default();
        // VXLAN sends a copy to every destination listed for a MAC, so delete all but the right
        // one.
        let mut wrong = found.iter().filter(|found| **found != entry);
        if !found.contains(&entry) {
            changes.push(Change::ReplaceFdb(entry));
            // The replacement removes the first destination.
            wrong.next();
        }
        changes.extend(wrong.copied().map(Change::DeleteFdb));
    }

    let keys = affected.map(|affected| &affected.neighbours);
    for (ip, mac, found) in join(&wanted.neighbours, &found.neighbours, keys) {
        if found != Some(mac) {
            changes.push(Change::ReplaceNeighbour(neighbour(index, *ip, *mac)));
        }
    }
}

/// Returns the changes that delete the unencrypted routes to peers that need encryption, and the
/// routes to withheld subnets.
///
/// These deletions cannot wait for [`stale`], because such a route leaks traffic. A later pass
/// would also take the route as evidence that the peer has a working plain path, and keep using
/// that path until the first handshake.
pub fn forbidden_routes(
    desired: &Desired,
    observed: &Observed,
    handovers: &Handovers,
    uplink: u32,
) -> Vec<Change> {
    let plain_links = [Some(uplink), observed.index(0), observed.index(1)];
    let is_plain = |route: &&Route| {
        let nexthop = route.nexthop_id.and_then(|id| observed.nexthops.get(&id));
        nexthop.is_some_and(|nexthop| plain_links.contains(&Some(nexthop.dev)))
    };
    let routes_to = |subnet: &IpNetwork| observed.routes.get(subnet).into_iter().flatten();
    let unencrypted = desired
        .untrusted_subnets
        .iter()
        .filter(|(name, _)| !handovers.contains_key(*name))
        .flat_map(|(_, subnets)| subnets)
        .flat_map(routes_to)
        .filter(is_plain);
    let withheld = desired.withheld_subnets.iter().flat_map(routes_to);
    let forbidden = unencrypted.chain(withheld);
    forbidden.cloned().map(Change::DeleteRoute).collect()
}

/// Returns the changes that delete our unwanted objects, in reverse dependency order. If `affected`
/// is given, only those objects are compared.
pub fn stale(
    desired: &Desired,
    observed: &Observed,
    affected: Option<&AffectedKeys>,
) -> Vec<Change> {
    let mut changes = Vec::new();
    let keys = affected.map(|affected| &affected.routes);
    let routes = undesired(&observed.routes, &desired.routes, keys).flat_map(|(_, routes)| routes);
    changes.extend(routes.map(|route| Change::DeleteRoute(route.clone())));

    let keys = affected.map(|affected| &affected.nexthops);
    let nexthops = undesired(&observed.nexthops, &desired.nexthops, keys);
    changes.extend(nexthops.map(|(_, nexthop)| Change::DeleteNexthop(*nexthop)));

    for (number, (wanted, found)) in desired.devices.iter().zip(&observed.devices).enumerate() {
        let Some(index) = found.index() else { continue };
        if desired.needs_device(number) {
            stale_on_device(wanted, found, index, affected, &mut changes);
        } else {
            let name = wanted.name;
            changes.push(Change::DeleteDevice(DeviceId { name, index }));
        }
    }
    changes
}

fn stale_on_device(
    wanted: &Device,
    found: &ObservedDevice,
    index: u32,
    affected: Option<&AffectedKeys>,
    changes: &mut Vec<Change>,
) {
    let id = DeviceId {
        name: wanted.name,
        index,
    };
    let addresses = found.addresses.difference(&wanted.addresses);
    changes.extend(addresses.map(|address| Change::DeleteAddress(id, *address)));

    let keys = affected.map(|affected| &affected.neighbours);
    let neighbours = undesired(&found.neighbours, &wanted.neighbours, keys)
        .map(|(ip, mac)| neighbour(index, *ip, *mac));
    changes.extend(neighbours.map(Change::DeleteNeighbour));

    let keys = affected.map(|affected| &affected.fdb);
    let entries = undesired(&found.fdb, &wanted.fdb, keys).flat_map(|(_, entries)| entries);
    changes.extend(entries.copied().map(Change::DeleteFdb));
}

/// Yields each key in `desired` with its desired value and its observed value, if any. If `keys` is
/// given, only those keys are visited. Otherwise the two maps are walked in step, which is faster
/// than looking up each key.
fn join<'a, K: Ord, A, B>(
    desired: &'a BTreeMap<K, A>,
    observed: &'a BTreeMap<K, B>,
    keys: Option<&'a BTreeSet<K>>,
) -> impl Iterator<Item = (&'a K, &'a A, Option<&'a B>)> {
    if let Some(keys) = keys {
        let desired = keys.iter().filter_map(|key| Some((key, desired.get(key)?)));
        return Either::Left(desired.map(|(key, desired)| (key, desired, observed.get(key))));
    }
    let pairs = desired.iter().merge_join_by(observed, |a, b| a.0.cmp(b.0));
    Either::Right(pairs.filter_map(|pair| {
        let (desired, observed) = pair.left_and_right();
        desired.map(|(key, desired)| (key, desired, observed.map(|(_, observed)| observed)))
    }))
}

/// Yields the observed entries that aren't in `desired`, restricted to `keys` if given.
fn undesired<'a, K: Ord, A, B>(
    observed: &'a BTreeMap<K, A>,
    desired: &'a BTreeMap<K, B>,
    keys: Option<&'a BTreeSet<K>>,
) -> impl Iterator<Item = (&'a K, &'a A)> {
    join(observed, desired, keys)
        .filter_map(|(key, observed, desired)| desired.is_none().then_some((key, observed)))
}

fn neighbour(dev: u32, ip: IpAddr, mac: Mac) -> Neighbour {
    Neighbour {
        dev,
        ip,
        mac,
        protocol: Some(PROTOCOL),
    }
}

impl Change {
    /// The kind of the changed object, as in `/status` and `/metrics`.
    pub fn kind(&self) -> &'static str {
        match self {
            Change::CreateDevice(_) | Change::DeleteDevice(_) => "device",
            Change::SetUp(_) | Change::SetDown(_) | Change::SetMtu(..) | Change::SetMac(..) => {
                "device setting"
            }
            Change::AddAddress(..) | Change::DeleteAddress(..) => "address",
            Change::ReplaceFdb(_) | Change::DeleteFdb(_) => "fdb",
            Change::ReplaceNeighbour(_) | Change::DeleteNeighbour(_) => "neighbour",
            Change::AddNexthop(_) | Change::ReplaceNexthop(_) | Change::DeleteNexthop(_) => {
                "nexthop"
            }
            Change::AddRoute(_) | Change::ReplaceRoute(_) | Change::DeleteRoute(_) => "route",
        }
    }

    /// The event that the kernel sends for this change. Returns `None` if the change can affect
    /// other objects and must therefore be followed by a resync.
    pub fn event(&self) -> Option<Event> {
        match self {
            Change::ReplaceFdb(entry) => Some(Event::Neighbour(entry.dev)),
            Change::ReplaceNeighbour(entry) => Some(Event::Neighbour(entry.dev)),
            Change::AddNexthop(_) => Some(Event::Nexthop(PROTOCOL)),
            Change::AddRoute(route) => Some(Event::Route {
                protocol: PROTOCOL,
                only_link: None,
                destination: Some(route.dst),
            }),
            _ => None,
        }
    }

    /// Applies this change to the cached kernel state. Device changes other than deletion are
    /// ignored, because they require a fresh dump.
    pub fn record(self, observed: &mut Observed) {
        match self {
            Change::CreateDevice(_)
            | Change::SetUp(_)
            | Change::SetDown(_)
            | Change::SetMtu(..)
            | Change::SetMac(..) => {}
            Change::DeleteDevice(id) => {
                if let Some(device) = observed.device_mut(id.index) {
                    *device = ObservedDevice::default();
                }
            }
            Change::AddAddress(id, network) => {
                if let Some(device) = observed.device_mut(id.index) {
                    device.addresses.insert(network);
                }
            }
            Change::DeleteAddress(id, network) => {
                if let Some(device) = observed.device_mut(id.index) {
                    device.addresses.remove(&network);
                }
            }
            Change::ReplaceFdb(new) => {
                if let Some(device) = observed.device_mut(new.dev) {
                    match device.fdb.entry(new.mac).or_default().first_mut() {
                        Some(first) => *first = new,
                        None => {
                            device.fdb.insert(new.mac, vec![new]);
                        }
                    }
                }
            }
            Change::DeleteFdb(old) => {
                if let Some(device) = observed.device_mut(old.dev)
                    && let Entry::Occupied(mut destinations) = device.fdb.entry(old.mac)
                {
                    destinations.get_mut().retain(|entry| *entry != old);
                    if destinations.get().is_empty() {
                        destinations.remove();
                    }
                }
            }
            Change::ReplaceNeighbour(new) => {
                if let Some(device) = observed.device_mut(new.dev) {
                    device.neighbours.insert(new.ip, new.mac);
                }
            }
            Change::DeleteNeighbour(old) => {
                if let Some(device) = observed.device_mut(old.dev) {
                    device.neighbours.remove(&old.ip);
                }
            }
            Change::AddNexthop(new) | Change::ReplaceNexthop(new) => {
                observed.nexthops.insert(new.id, new);
            }
            Change::DeleteNexthop(old) => {
                observed.nexthops.remove(&old.id);
            }
            Change::AddRoute(new) | Change::ReplaceRoute(new) => {
                observed.routes.insert(new.dst, vec![new]);
            }
            Change::DeleteRoute(old) => {
                observed.routes.remove(&old.dst);
            }
        }
    }

    pub fn request(&self, desired: &Desired) -> Request {
        let flags = address::Flags {
            nodad: true,
            noprefixroute: true,
            optimistic: false,
        };
        match self {
            Change::CreateDevice(number) => {
                let device = &desired.devices[*number];
                let vxlan = Vxlan {
                    name: device.name,
                    info: device.info,
                    mac: device.mac,
                    mtu: device.mtu,
                };
                vxlan.request()
            }
            Change::DeleteDevice(id) => link::delete(id.index),
            Change::SetUp(id) => link::set_up(id.index),
            Change::SetDown(id) => link::set_down(id.index),
            Change::SetMtu(id, mtu) => link::set_mtu(id.index, *mtu),
            Change::SetMac(id, mac) => link::set_mac(id.index, *mac),
            Change::AddAddress(id, network) => address::add(id.index, *network, flags),
            Change::DeleteAddress(id, network) => address::delete(id.index, *network),
            Change::ReplaceFdb(entry) => entry.replace(),
            Change::DeleteFdb(entry) => entry.delete(),
            Change::ReplaceNeighbour(neighbour) => neighbour.replace(),
            Change::DeleteNeighbour(neighbour) => neighbour.delete(),
            Change::AddNexthop(nexthop) => nexthop.create(),
            Change::ReplaceNexthop(nexthop) => nexthop.replace(),
            Change::DeleteNexthop(nexthop) => nexthop.delete(),
            Change::AddRoute(route) if desired.appends_routes => route.append(),
            Change::AddRoute(route) => route.create(),
            Change::ReplaceRoute(route) => {
                // If the new route has no metrics at all, the kernel keeps the old route's
                // (`fib_find_info_nh`, net/ipv4/fib_semantics.c).
                let mut route = route.clone();
                route.mtu.get_or_insert(0);
                route.replace()
            }
            Change::DeleteRoute(route) => route.delete(),
        }
    }
}

/// Formats the change in iproute2 syntax, for the log.
impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Change::CreateDevice(number) => write!(f, "link add {}", DEVICES[*number]),
            Change::DeleteDevice(id) => write!(f, "link delete {}", id.name),
            Change::SetUp(id) => write!(f, "link set {} up", id.name),
            Change::SetDown(id) => write!(f, "link set {} down", id.name),
            Change::SetMtu(id, mtu) => write!(f, "link set {} mtu {mtu}", id.name),
            Change::SetMac(id, mac) => write!(f, "link set {} address {mac}", id.name),
            Change::AddAddress(id, network) => write!(f, "address add {network} dev {}", id.name),
            Change::DeleteAddress(id, network) => {
                write!(f, "address delete {network} dev {}", id.name)
            }
            Change::ReplaceFdb(entry) => write!(f, "fdb replace {} dst {}", entry.mac, entry.dst),
            Change::DeleteFdb(entry) => write!(f, "fdb delete {} dst {}", entry.mac, entry.dst),
            Change::ReplaceNeighbour(entry) => {
                write!(f, "neighbour replace {} lladdr {}", entry.ip, entry.mac)
            }
            Change::DeleteNeighbour(entry) => write!(f, "neighbour delete {}", entry.ip),
            Change::AddNexthop(nexthop) => {
                write!(f, "nexthop add id {} via {}", nexthop.id, nexthop.gw)
            }
            Change::ReplaceNexthop(nexthop) => {
                write!(f, "nexthop replace id {} via {}", nexthop.id, nexthop.gw)
            }
            Change::DeleteNexthop(nexthop) => write!(f, "nexthop delete id {}", nexthop.id),
            Change::AddRoute(route) => write!(f, "route add {}", route.dst),
            Change::ReplaceRoute(route) => write!(f, "route replace {}", route.dst),
            Change::DeleteRoute(route) => write!(f, "route delete {}", route.dst),
        }
    }
}
