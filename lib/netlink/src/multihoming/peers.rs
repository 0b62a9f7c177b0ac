//! Routes each peer through the interface that is in the peer's network, so that new connections
//! use that interface's address.
//!
//! These routes must not apply to packets that already have a source address, hence the rule order:
//!
//! ```text
//! 32000: from ADDRESS lookup TABLE    for each additional interface
//! 32001: from SUBNET lookup main      the first interface
//! 32002: from all lookup 1999         these routes
//! ```
//!
//! All this is for containers with several interfaces in one subnet; a *peer* is any destination
//! that the container reaches. The parent module adds the first rule, at `PRIORITY`, with table
//! numbers above `BASE`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use base::{IpFamily, all_addresses, subnet_of};
use ipnetwork::IpNetwork;

use super::{BASE, PRIORITY, PROTOCOL};
use crate::error::Result;
use crate::handle::Handle;
use crate::route::{MAIN_TABLE, Route, RouteFilter};
use crate::rule::SourceRule;

const TABLE: u32 = BASE - 1;

/// How a container reaches a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PeerRoute {
    /// The outgoing interface's address, with the subnet's prefix length.
    pub source: IpNetwork,
    /// The gateway; `None` for a peer within the subnet.
    pub gateway: Option<IpAddr>,
}

/// Routes by destination.
pub type PeerRoutes = BTreeMap<IpNetwork, PeerRoute>;

/// Replaces the container's peer routes with `wanted`. `handle` must be open in the container's
/// namespace. Returns false if some routes were skipped because their interface doesn't exist yet.
pub fn route_peers(handle: &mut Handle, wanted: &PeerRoutes) -> Result<bool> {
    let existing = handle.routes(RouteFilter::table(TABLE))?;
    replace_routes(handle, existing, wanted)
}

/// Like [`route_peers`], but does not delete existing routes to peers that are not in `wanted`.
pub fn add_peers(handle: &mut Handle, wanted: &PeerRoutes) -> Result<bool> {
    replace_routes(handle, Vec::new(), wanted)
}

fn replace_routes(handle: &mut Handle, existing: Vec<Route>, wanted: &PeerRoutes) -> Result<bool> {
    let addresses = handle.addresses(None)?.into_iter();
    let interfaces: BTreeMap<IpAddr, u32> = addresses
        .map(|address| (address.network.ip(), address.index))
        .collect();
    let existing = existing.into_iter();
    // Each wanted route is taken out of `stale`, and those that remain are deleted.
    let mut stale: BTreeMap<IpNetwork, Route> = existing.map(|route| (route.dst, route)).collect();
    let mut batch = Vec::new();
    let mut sources = BTreeSet::new();
    let mut is_complete = true;
    for (destination, peer) in wanted {
        let Some(index) = interfaces.get(&peer.source.ip()) else {
            is_complete = false;
            continue;
        };
        sources.insert(peer.source);
        let route = Route {
            gw: peer.gateway,
            dev: Some(*index),
            table: Some(TABLE),
            ..Route::to(*destination)
        };
        let old = stale.remove(destination);
        if old.is_none_or(|old| old.gw != route.gw || old.dev != route.dev) {
            batch.push(route.replace());
        }
    }
    batch.extend(stale.values().map(Route::delete));
    let mut existing_rules = handle.rules()?;
    for rule in sources.into_iter().flat_map(rules) {
        if !existing_rules.contains(&rule) {
            batch.push(rule.create());
            // Several sources can need the same rule, which the kernel accepts only once.
            existing_rules.push(rule);
        }
    }
    handle.execute(batch)?;
    Ok(is_complete)
}

/// The two rules that send packets to [`TABLE`] unless their source is already in `source`'s
/// subnet, in the order in which they must be added.
fn rules(source: IpNetwork) -> [SourceRule; 2] {
    let rule = |source: IpNetwork, table: u32, priority: u32| SourceRule {
        source,
        table,
        priority: Some(priority),
        protocol: Some(PROTOCOL),
    };
    let any = all_addresses(IpFamily::of(source.ip()));
    [
        rule(subnet_of(source), MAIN_TABLE, PRIORITY + 1),
        rule(any, TABLE, PRIORITY + 2),
    ]
}
