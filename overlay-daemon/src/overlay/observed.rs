//! The observed state: our objects as they currently exist in the kernel.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use netlink::{FdbEntry, Handle, Link, Mac, Nexthop, Route, RouteFilter};
use node_api::names::{DEVICES, PROTOCOL, is_egress_table};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observed {
    /// The VXLAN devices, in the order of [`DEVICES`].
    pub devices: [ObservedDevice; 2],
    /// The interface indices of the WireGuard devices; `None` for missing ones.
    pub tunnels: [Option<u32>; 2],
    /// Our nexthop objects by id.
    pub nexthops: BTreeMap<u32, Nexthop>,
    /// Our routes by destination.
    pub routes: BTreeMap<IpNetwork, Vec<Route>>,
}

/// A VXLAN device and its objects. All fields are empty if the device doesn't exist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObservedDevice {
    pub link: Option<Link>,
    /// The addresses, without link-local ones.
    pub addresses: BTreeSet<IpNetwork>,
    /// The FDB entries. The kernel allows several destinations for a MAC address.
    pub fdb: BTreeMap<Mac, Vec<FdbEntry>>,
    /// The permanent neighbours.
    pub neighbours: BTreeMap<IpAddr, Mac>,
}

impl Observed {
    /// Reads all objects. This takes six dumps with one VXLAN device and nine with two, regardless
    /// of the number of peers.
    pub fn read(handle: &mut Handle) -> netlink::Result<Self> {
        let mut observed = Self::default();
        observed.refresh(handle, || true)?;
        Ok(observed)
    }

    /// Rereads all objects, calling `continues` between dumps. If it returns false, this stops and
    /// returns false, leaving the remaining objects in their old state.
    pub fn refresh(
        &mut self,
        handle: &mut Handle,
        continues: impl Fn() -> bool,
    ) -> netlink::Result<bool> {
        for (device, name) in self.devices.iter_mut().zip(DEVICES) {
            let is_complete = device.refresh(handle, name, &continues)?;
            if !is_complete {
                return Ok(false);
            }
        }
        self.refresh_routes(handle, continues)
    }

    /// The interface index of a VXLAN device; `None` if it is missing.
    pub fn index(&self, device: usize) -> Option<u32> {
        self.devices.get(device)?.index()
    }

    /// The VXLAN device with this interface index.
    pub fn device_mut(&mut self, index: u32) -> Option<&mut ObservedDevice> {
        let mut devices = self.devices.iter_mut();
        devices.find(|device| device.index() == Some(index))
    }

    /// Rereads our nexthops and routes. Returns false if `continues` stopped it early.
    fn refresh_routes(
        &mut self,
        handle: &mut Handle,
        continues: impl Fn() -> bool,
    ) -> netlink::Result<bool> {
        let nexthops = handle.nexthops(PROTOCOL)?.into_iter();
        self.nexthops = nexthops.map(|nexthop| (nexthop.id, nexthop)).collect();
        if !continues() {
            return Ok(false);
        }
        let ours = RouteFilter {
            protocol: Some(PROTOCOL),
            ..RouteFilter::default()
        };
        let routes = handle
            .routes(ours)?
            .into_iter()
            .filter(|route| !route.table.is_some_and(is_egress_table));
        self.routes = group_by_key(routes.map(|route| (route.dst, route)));
        Ok(true)
    }
}

impl ObservedDevice {
    pub fn index(&self) -> Option<u32> {
        self.link.as_ref().map(|link| link.index)
    }

    /// Rereads the named device and its objects. Returns false if `continues` stopped it early.
    fn refresh(
        &mut self,
        handle: &mut Handle,
        name: &str,
        continues: impl Fn() -> bool,
    ) -> netlink::Result<bool> {
        self.link = handle.link(name)?;
        let Some(index) = self.index() else {
            *self = Self::default();
            return Ok(true);
        };
        let addresses = handle.addresses(Some(index))?.into_iter();
        self.addresses = addresses
            .map(|address| address.network)
            .filter(|network| !is_link_local(network.ip()))
            .collect();
        if !continues() {
            return Ok(false);
        }
        let fdb = handle.fdb(index)?.into_iter();
        self.fdb = group_by_key(fdb.map(|entry| (entry.mac, entry)));
        if !continues() {
            return Ok(false);
        }
        let neighbours = handle.neighbours(index)?.into_iter();
        self.neighbours = neighbours.map(|entry| (entry.ip, entry.mac)).collect();
        Ok(continues())
    }
}

/// Groups values by key. Most keys have a single value, so this uses `vec![value]`, which allocates
/// room for one element; pushing to an empty `Vec` would allocate four.
fn group_by_key<K: Ord, V>(pairs: impl Iterator<Item = (K, V)>) -> BTreeMap<K, Vec<V>> {
    let mut groups = BTreeMap::new();
    for (key, value) in pairs {
        match groups.entry(key) {
            Entry::Vacant(entry) => {
                entry.insert(vec![value]);
            }
            Entry::Occupied(entry) => entry.into_mut().push(value),
        }
    }
    groups
}

fn is_link_local(ip: IpAddr) -> bool {
    matches!(ip, IpAddr::V6(v6) if v6.is_unicast_link_local())
}
