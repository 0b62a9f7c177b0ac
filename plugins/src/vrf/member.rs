//! Moves an interface into or out of a VRF. The kernel takes the interface down and up again to do
//! this (drivers/net/vrf.c, `cycle_netdev`), which deletes its routes and IPv6 addresses, so we add
//! them back.

use cni::Result;
use ipnetwork::IpNetwork;
use netlink::route::MAIN_TABLE;
use netlink::{Handle, Link, Route, RouteFilter, address, link};

use crate::shared::error::{ignore_existing, kernel};
use crate::shared::subnet::is_ipv6_link_local;

/// `RTPROT_KERNEL`: routes that the kernel adds with an address.
const KERNEL_PROTOCOL: u8 = 2;

/// An interface, with the addresses and routes to preserve across the move.
#[derive(Clone, Debug)]
pub struct Member {
    index: u32,
    addresses: Vec<IpNetwork>,
    routes: Vec<Route>,
}

impl Member {
    /// Reads an interface's addresses and routes. `table` is its current VRF's table, or `None` if
    /// it is not in a VRF.
    pub fn read(pod: &mut Handle, eth: &Link, table: Option<u32>) -> Result<Self> {
        let addresses = pod.addresses(Some(eth.index)).map_err(kernel)?;
        let filter = RouteFilter {
            dev: Some(eth.index),
            table: Some(table.unwrap_or(MAIN_TABLE)),
            ..RouteFilter::default()
        };
        let mut routes = pod.routes(filter).map_err(kernel)?;
        routes.retain(|route| route.protocol != Some(KERNEL_PROTOCOL));
        // The kernel accepts a gateway only if a route to it exists.
        routes.sort_by_key(|route| route.gw.is_some());
        Ok(Self {
            index: eth.index,
            addresses: addresses
                .into_iter()
                .map(|address| address.network)
                .filter(|network| !is_ipv6_link_local(network.ip()))
                .collect(),
            routes,
        })
    }

    /// Moves the interface into `vrf`, or out of its VRF with `None`, and adds the addresses and
    /// routes again.
    pub fn set_vrf(&self, pod: &mut Handle, vrf: Option<&Link>) -> Result<()> {
        let master = link::set_master(self.index, vrf.map(|vrf| vrf.index));
        pod.execute(vec![master]).map_err(kernel)?;
        let remaining = pod.addresses(Some(self.index)).map_err(kernel)?;
        // The addresses were usable before the move, and duplicate address detection would suspend
        // them.
        let flags = address::Flags {
            nodad: true,
            ..address::Flags::default()
        };
        let addresses = self
            .addresses
            .iter()
            .filter(|network| !remaining.iter().any(|address| address.network == **network))
            .map(|network| address::add(self.index, *network, flags));
        for request in addresses {
            ignore_existing(pod.execute(vec![request]))?;
        }
        // A VRF link's `vrf` field is its routing table.
        let table = vrf.map_or(Some(MAIN_TABLE), |vrf| vrf.vrf);
        for route in &self.routes {
            let route = Route {
                table,
                ..route.clone()
            };
            match pod.execute(vec![route.add_path()]) {
                // The kernel may have kept the route.
                Err(error) if error.is_already_exists() => {}
                // A route that only works in the VRF must not block the pod's deletion.
                Err(error) if error.is_refusal() && vrf.is_none() => {
                    cni::warn(format_args!("heddle: {error}"));
                }
                outcome => outcome.map_err(kernel)?,
            }
        }
        Ok(())
    }
}
