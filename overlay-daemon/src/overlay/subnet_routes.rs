//! An `unreachable` route for each subnet of each known node, behind the route that normally leads
//! there. It catches the packets of the host and its pods whenever that route is missing: while a
//! peer is absent or has no path, and before this node's first pod has created the bridge. Unlike
//! the rules of the `default_route` guard, it survives a firewall reload.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use netlink::Handle;
use node_api::Guard;
use node_api::config::{Config, Routing};
use node_api::names::SUBNET_METRIC;

use super::stale::StaleObjects;
use super::{ReconcilerInput, reject_routes};

#[derive(Debug, Default)]
pub(super) struct SubnetRoutes {
    /// The subnets that the last write was asked for.
    wanted: BTreeSet<IpNetwork>,
    /// The routes in the kernel; `None` if they have to be read.
    present: Option<BTreeSet<IpNetwork>>,
}

/// What the passes have found out about this node.
#[derive(Clone, Copy, Debug)]
pub(super) struct OwnState<'a> {
    pub endpoints: &'a [IpAddr],
    /// Whether a VPN or a move restricts the plain paths. The routes then keep packets secret, and
    /// cannot be disabled.
    pub is_restricted: bool,
    /// See [`Desired::withheld_subnets`](super::plan::Desired::withheld_subnets).
    pub withheld: Option<&'a BTreeSet<IpNetwork>>,
}

/// What a write has done.
#[derive(Clone, Copy, Debug)]
pub(super) struct Written {
    /// The number of changed routes.
    pub count: usize,
    /// Whether other subnets were wanted than at the last write.
    pub has_new_subnets: bool,
}

impl SubnetRoutes {
    /// Makes the next write read the kernel's routes.
    pub fn forget_kernel_state(&mut self) {
        self.present = None;
    }

    /// Writes the differences.
    pub fn write(
        &mut self,
        handle: &mut Handle,
        config: &Config,
        input: &ReconcilerInput,
        own: OwnState,
    ) -> netlink::Result<Written> {
        let wanted = wanted(config, input, own);
        let present = match self.present.take() {
            Some(present) => present,
            None => reject_routes::read(handle, SUBNET_METRIC)?,
        };
        let mut target = wanted.clone();
        if input.stale_objects() == StaleObjects::Keep {
            target.extend(&present);
        }
        let count = reject_routes::update(handle, &present, &target, SUBNET_METRIC)?;
        let has_new_subnets = wanted != self.wanted;
        self.present = Some(target);
        self.wanted = wanted;
        Ok(Written {
            count,
            has_new_subnets,
        })
    }
}

fn wanted(config: &Config, input: &ReconcilerInput, own: OwnState) -> BTreeSet<IpNetwork> {
    let is_enabled = own.is_restricted || !config.disabled_guards.contains(&Guard::DefaultRoute);
    // With native routing, the default route is the way to other nodes' pods.
    let is_guarded = is_enabled && config.routing != Routing::Native;
    let mut subnets: Vec<&IpNetwork> = own.withheld.into_iter().flatten().collect();
    // Routers that know this node's subnets would send packets for them straight back.
    if is_guarded || config.is_routed() {
        subnets.extend(&input.own.pod_cidrs);
    }
    if is_guarded {
        let present = input.view.iter().flat_map(|view| view.nodes());
        subnets.extend(present.flat_map(|node| &node.pod_cidrs));
        subnets.extend(input.absent_nodes.values().flatten());
    }
    // The overlay doesn't route a subnet that would cut this node off from its own network.
    let spares_uplink = |subnet: &IpNetwork| !own.endpoints.iter().any(|ip| subnet.contains(*ip));
    subnets.into_iter().copied().filter(spares_uplink).collect()
}
