//! Feeds the kernel's routes and the peers' answers to [`TrustedLinks`], and stores its state.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use netlink::{FdbEntry, Handle, Link};
use node_api::config::{Config, MembershipKind};
use node_api::host::identity::StoredIdentity;
use node_api::names::DEVICES;
use node_api::state_files::TRUSTED_LINKS;
use node_api::view::View;
use tokio::sync::watch;

use crate::core::State;
use crate::core::cache::Cache;
use crate::membership::source::{AddressTest, OwnNode};
use crate::overlay::ReconcilerInput;
use crate::overlay::plain_links::{PlainLinks, VpnLink};
use crate::overlay::trusted_links::{FoundRoute, OwnLink, PeerAddress, TrustedLinks};
use crate::overlay::underlay::Underlay;
use crate::overlay::uplink::is_single_host;
use crate::system::vpn::is_vpn;

pub(super) struct LinkTracker {
    trusted: TrustedLinks,
    stored: TrustedLinks,
    cache: Cache<TrustedLinks>,
    links: Arc<PlainLinks>,
    /// The addresses at which an answer would open a path.
    test: AddressTest,
    /// This node's addresses when `test` began.
    tested_from: Vec<IpAddr>,
    /// The names of the peers that answer probes.
    reachable: watch::Receiver<BTreeSet<String>>,
    /// Whether `reachable` may vouch for a link: without gossip, once a pass has seen all peers.
    /// Before that, it may be inherited from a daemon that recorded no pins.
    may_use_probes: bool,
}

impl LinkTracker {
    /// Call this before the first pass, after which the stored identity has the current addresses.
    pub fn new(config: &Config, state: &State) -> Self {
        let cache = Cache::new(
            state,
            TRUSTED_LINKS.path(&config.state_dir),
            "after a restart, the daemon would not know which peers need a VPN",
        );
        let stored: Option<TrustedLinks> = cache.load();
        let trusted = stored.clone().unwrap_or_else(|| {
            let identity = StoredIdentity::load(&config.state_dir);
            TrustedLinks::at(identity.map(|it| it.endpoints).unwrap_or_default())
        });
        Self {
            trusted,
            stored: stored.unwrap_or_default(),
            cache,
            links: Arc::default(),
            test: AddressTest::default(),
            tested_from: Vec::new(),
            reachable: state.shared::<OwnNode>().reachable.subscribe(),
            may_use_probes: false,
        }
    }

    pub fn links(&self) -> &Arc<PlainLinks> {
        &self.links
    }

    /// Whether the node relies on a VPN, or has moved.
    pub fn is_restricted(&self) -> bool {
        self.trusted.knows_vpn() || self.links.moved.is_some()
    }

    pub fn test(&self) -> &AddressTest {
        &self.test
    }

    /// Brings [`Self::links`] and [`Self::test`] up to date, and returns whether the former
    /// changed. On a node without a VPN that has not moved, this visits no peer.
    pub fn update(
        &mut self,
        route: &mut Handle,
        config: &Config,
        input: &ReconcilerInput,
        view: &View,
        underlay: &Underlay,
    ) -> netlink::Result<bool> {
        let uplink = OwnLink {
            name: &underlay.name,
            is_vpn: underlay.vpn.is_some(),
            is_chosen: config.underlay_interface().is_some()
                || config.underlay_network().is_some_and(is_single_host),
            endpoints: &underlay.endpoints,
            listed: &input.known_addresses,
        };
        let is_current =
            input.answered.serial == self.test.serial && self.tested_from == underlay.endpoints;
        let answers = input.answered.addresses.iter().filter(|_| is_current);
        let answers: BTreeSet<_> = answers.copied().collect();
        let has_gossip = config.membership == MembershipKind::Gossip;

        self.trusted.follow_uplink(uplink);
        let mut links = PlainLinks::default();
        if self.trusted.knows_vpn() || !underlay.vpn_routes.is_empty() {
            links.vpns =
                self.follow_peers(route, peers(view, input), underlay, uplink, &answers)?;
        }
        if has_gossip {
            // An answer that came through a VPN says nothing about the network around it.
            let is_proof = |address: &IpAddr| uplink.is_vpn || !links.vpns.contains_key(address);
            let has_answer = answers.iter().any(is_proof);
            links.moved = self.trusted.follow_address(uplink, has_answer);
            self.plan_test(&links, peers(view, input), underlay);
        }
        if input.is_complete {
            self.may_use_probes = !has_gossip;
            self.trusted
                .retain_pins(|name, address| match view.node(name) {
                    Some(node) => node.endpoints.contains(&address),
                    None => input.absent_nodes.contains_key(name),
                });
        }
        if self.trusted != self.stored {
            self.stored = self.trusted.clone();
            self.cache.store(self.trusted.clone());
            self.cache.hurry();
        }
        let has_changed = links != *self.links;
        if has_changed {
            self.links = Arc::new(links);
        }
        Ok(has_changed)
    }

    /// Looks up the route to each address that may need a VPN. Returns the VPNs by address.
    fn follow_peers<'a>(
        &mut self,
        route: &mut Handle,
        peers: impl Iterator<Item = (&'a str, IpAddr)>,
        underlay: &Underlay,
        uplink: OwnLink,
        answers: &BTreeSet<IpAddr>,
    ) -> netlink::Result<BTreeMap<IpAddr, VpnLink>> {
        let mut known_links = BTreeMap::new();
        let mut vpns = BTreeMap::new();
        for (node, address) in peers {
            let has_vpn_route = || underlay.vpn_routes.iter().any(|to| to.contains(address));
            let may_need_vpn = self.trusted.has_pin(address)
                || underlay.trust.covers(address) && (self.trusted.knows_vpn() || has_vpn_route());
            let mut endpoints = underlay.endpoints.iter();
            let own = endpoints.find(|own| own.is_ipv4() == address.is_ipv4());
            let Some(&own) = own.filter(|_| may_need_vpn) else {
                continue;
            };
            let peer = PeerAddress {
                node,
                address,
                route: find_route(route, &mut known_links, own, address)?,
                is_in_lan: !uplink.is_vpn && underlay.is_on_link(address),
                has_answered: answers.contains(&address),
                was_working: self.may_use_probes && self.reachable.borrow().contains(node),
            };
            if let Some(vpn) = self.trusted.follow_peer(peer, uplink) {
                vpns.insert(address, vpn);
            }
        }
        Ok(vpns)
    }

    /// Begins a new test if this node's addresses have changed, or the peers' trusted addresses
    /// without a path have.
    fn plan_test<'a>(
        &mut self,
        links: &PlainLinks,
        peers: impl Iterator<Item = (&'a str, IpAddr)>,
        underlay: &Underlay,
    ) {
        let mut addresses = BTreeSet::new();
        if underlay.trust.is_trusting() && *links != PlainLinks::default() {
            let is_awaited =
                |ip: &IpAddr| underlay.trust.covers(*ip) && links.obstacle(*ip).is_some();
            addresses.extend(peers.map(|(_, address)| address).filter(is_awaited));
        }
        if addresses != self.test.addresses || self.tested_from != underlay.endpoints {
            self.tested_from.clone_from(&underlay.endpoints);
            self.test = AddressTest {
                serial: self.test.serial + 1,
                addresses,
            };
        }
    }
}

/// The name of each peer with each of its underlay addresses.
fn peers<'a>(
    view: &'a View,
    input: &'a ReconcilerInput,
) -> impl Iterator<Item = (&'a str, IpAddr)> {
    let peers = view.nodes().filter(|node| node.name != input.own.name);
    peers.flat_map(|node| node.endpoints.iter().map(|ip| (node.name.as_str(), *ip)))
}

/// Looks up the route from `own` to `peer`. `known_links` caches the links by index.
fn find_route(
    route: &mut Handle,
    known_links: &mut BTreeMap<u32, Option<Link>>,
    own: IpAddr,
    peer: IpAddr,
) -> netlink::Result<Option<FoundRoute>> {
    let found = route.route_between(own, peer)?;
    let Some((index, prefix)) = found.and_then(|it| Some((it.dev?, it.dst.prefix()))) else {
        return Ok(None);
    };
    let link = match known_links.entry(index) {
        Entry::Occupied(entry) => entry.into_mut(),
        Entry::Vacant(entry) => entry.insert(route.link_by_index(index)?),
    };
    Ok(link.as_ref().map(|link| FoundRoute {
        link: link.name.clone(),
        index,
        is_vpn: is_vpn(link),
        prefix,
    }))
}

/// Removes the VPNs from the FDB entries, before the daemon exits. An entry names its link by index,
/// and nobody would update it when the link is recreated: the previous release does not, either. The
/// chain in `firewall::vpn_only` still holds.
pub(super) fn unpin_fdb(route: &mut Handle) -> netlink::Result<()> {
    for name in DEVICES {
        let Some(device) = route.link(name)? else {
            continue;
        };
        let entries = route.fdb(device.index)?.into_iter();
        let pinned = entries.filter(|entry| entry.via.is_some());
        let requests = pinned.map(|entry| FdbEntry { via: None, ..entry }.replace());
        route.execute(requests.collect())?;
    }
    Ok(())
}
