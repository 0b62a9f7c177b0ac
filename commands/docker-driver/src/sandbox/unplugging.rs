//! Takes a container's interface in `docker_gwbridge` out of use (decision 44).
//!
//! The interface keeps its name, which `docker stats` needs, and its address, by which Docker finds
//! it after a restore. Our interface *borrows* its gateway, so that the default route has the usual
//! metric and Docker can still replace it.

use std::net::IpAddr;

use base::{IpFamily, all_addresses};
use cni::identity;
use netlink::link::BridgePort;
use netlink::netns::Netns;
use netlink::{Handle, Link, Neighbour, Route, address, link};
use nix::libc::RT_TABLE_LOCAL;

use super::Sandbox;
use super::side_tables::DISPLACED;
use crate::endpoint::Endpoint;
use crate::error::Error;
use crate::host::{Gateway, Phase};

/// Before Linux 6.6, interfaces are listed by the last byte of their index.
const LAST_INDEX: i32 = 0xff_ffff;

/// The veth pair that leads to `docker_gwbridge`.
struct GwbridgePair {
    inside: Link,
    port: Link,
    gateway: Option<IpAddr>,
}

impl Sandbox<'_> {
    /// Sets the host end of the interface down, which nothing in the container can revert.
    ///
    /// Returns where Docker put the gateway, even if nothing was unplugged, or `None` if Docker
    /// hasn't set one yet.
    pub fn unplug(&mut self, phase: Phase, scratch: &Netns) -> Result<Option<Gateway>, Error> {
        let has_foreign_route = !self.foreign_default_routes()?.is_empty();
        let is_displaced = !self.default_routes(DISPLACED)?.is_empty();
        let pair = self.gwbridge_pair()?;
        let target = self.container.port_target();
        let is_unplugged = pair.as_ref().is_some_and(|pair| !pair.port.up);
        // Docker's default route shows that it has set the gateway. None is expected for a
        // container without a port target, whose networks are all internal.
        let awaits_gateway =
            target.is_some() && !(has_foreign_route || is_displaced || is_unplugged);
        if phase == Phase::Joining && awaits_gateway {
            return Ok(None);
        }
        let Some(pair) = pair else {
            self.gwbridge.lead(self.container.endpoints(), &[])?;
            let has_other_gateway = self.other_gateway()?.is_some();
            return Ok(Some(if has_other_gateway {
                Gateway::OtherDriver
            } else {
                Gateway::Own
            }));
        };
        // If our endpoint has no IPv4 address, this is the only way for Docker's proxy to reach the
        // container.
        let Some(target) = target.filter(|target| target.address(IpFamily::Ipv4).is_some()) else {
            let isolated = BridgePort {
                flood: None,
                alias: None,
                hairpin: None,
                isolated: Some(true),
            };
            self.host.execute(vec![isolated.request(&pair.port.name)])?;
            return Ok(Some(Gateway::Gwbridge));
        };
        self.host.execute(vec![link::set_down(pair.port.index)])?;
        let translations = self.translations(&pair.inside, target)?;
        let routes = self.main_default_routes(IpFamily::Ipv4)?;
        if pair.inside.up && routes.iter().any(|route| route.gw == pair.gateway) {
            self.borrow_gateway(&pair)?;
            self.hide(&pair, scratch)?;
            self.update_fallbacks(&[IpFamily::Ipv6])?;
        }
        self.gwbridge
            .lead(self.container.endpoints(), &translations)?;
        if self
            .other_gateway()?
            .is_some_and(|link| link.kind.as_deref() != Some("veth"))
        {
            // ipvlan in l3 mode has a default route without a gateway.
            return Ok(Some(Gateway::OtherDriver));
        }
        // Old Docker versions point the default route at an internal network's gateway, which
        // forwards nothing, so replace such routes.
        let dead_ends = self.foreign_default_routes()?;
        self.displace(&dead_ends)?;
        Ok(Some(Gateway::Gwbridge))
    }

    /// Gives the remaining networks their default route, and the interface that they may need.
    pub fn hand_back(&mut self) -> Result<(), Error> {
        self.restore_displaced()?;
        let Some(pair) = self.gwbridge_pair()? else {
            return Ok(());
        };
        self.host.execute(vec![link::set_up(pair.port.index)])?;
        self.inside.execute(vec![link::set_up(pair.inside.index)])?;
        if let Some(gateway) = pair.gateway
            && self.main_default_routes(IpFamily::Ipv4)?.is_empty()
        {
            let route = Route {
                gw: Some(gateway),
                ..Route::to(all_addresses(IpFamily::of(gateway)))
            };
            self.inside.execute(vec![route.create()])?;
        }
        Ok(())
    }

    /// Whether [`Self::unplug`] has hidden the interface, and so has set the default routes.
    pub(super) fn is_gwbridge_hidden(&mut self) -> Result<bool, Error> {
        Ok(self
            .gwbridge_pair()?
            .is_some_and(|pair| !pair.inside.up && !pair.port.up))
    }

    /// Borrows the gateway again after the container has lost the interface that was using it.
    pub(super) fn borrow_gateway_again(&mut self) -> Result<(), Error> {
        match self.gwbridge_pair()? {
            Some(pair) if !pair.inside.up => self.borrow_gateway(&pair),
            _ => Ok(()),
        }
    }

    fn borrow_gateway(&mut self, pair: &GwbridgePair) -> Result<(), Error> {
        let Some((gateway, own)) = pair.gateway.zip(self.own_default_route(IpFamily::Ipv4)?) else {
            return Ok(());
        };
        // In the main table, this route would make Docker refuse its next interface in that subnet.
        let on_link = Route {
            dev: own.dev,
            table: Some(RT_TABLE_LOCAL.into()),
            ..Route::to(gateway.into())
        };
        let mut batch = vec![on_link.replace()];
        // With `arp_ignore`, the host would not answer for an address of another link.
        if let Some((dev, mac)) = own
            .dev
            .zip(self.own_bridge()?.and_then(|bridge| bridge.mac))
        {
            batch.push(
                Neighbour {
                    dev,
                    ip: gateway,
                    mac,
                    protocol: None,
                }
                .replace(),
            );
        }
        batch.push(
            Route {
                gw: Some(gateway),
                ..own
            }
            .replace(),
        );
        Ok(self.inside.execute(batch)?)
    }

    /// Sets the interface down and makes it sort last, for programs that pick the first address. A
    /// link's index can only be changed by moving it between namespaces.
    fn hide(&mut self, pair: &GwbridgePair, scratch: &Netns) -> Result<(), Error> {
        let GwbridgePair { inside, port, .. } = pair;
        let mut addresses = self.inside.addresses(Some(inside.index))?;
        addresses.retain(|address| address.network.is_ipv4());
        // Use the host end's name, which is unique.
        self.inside.execute(vec![link::move_to_netns(
            inside.index,
            scratch,
            &port.name,
            "",
        )])?;
        let mut outside = Handle::in_netns(scratch)?;
        let moved = outside.link(&port.name)?.ok_or(Error::UnknownEndpoint)?;
        outside.execute(vec![link::move_to_index(
            moved.index,
            &self.netns,
            &inside.name,
            LAST_INDEX,
        )])?;
        let back = self
            .inside
            .link(&inside.name)?
            .ok_or(Error::UnknownEndpoint)?;
        let requests = addresses
            .iter()
            .map(|it| address::add(back.index, it.network, address::Flags::default()));
        Ok(self.inside.execute(requests.collect())?)
    }

    /// The bridge to which our interfaces lead.
    fn own_bridge(&mut self) -> Result<Option<Link>, Error> {
        let port = identity::host_link_name(&self.container.first().conf.attachment);
        match self.host.link(&port)?.and_then(|port| port.master) {
            Some(index) => Ok(self.host.link_by_index(index)?),
            None => Ok(None),
        }
    }

    /// The interface of another driver to which Docker has given the IPv4 default route.
    fn other_gateway(&mut self) -> Result<Option<Link>, Error> {
        let routes = [
            self.foreign_default_routes()?,
            self.default_routes(DISPLACED)?,
        ]
        .concat();
        match routes
            .iter()
            .find(|route| route.dst.is_ipv4())
            .and_then(|route| route.dev)
        {
            Some(index) => Ok(self.inside.link_by_index(index)?),
            None => Ok(None),
        }
    }

    /// Pairs each address of `link`, the `docker_gwbridge` interface, with `target`'s address in
    /// the same family.
    fn translations(
        &mut self,
        link: &Link,
        target: &Endpoint,
    ) -> Result<Vec<(IpAddr, IpAddr)>, Error> {
        let present = self.inside.addresses(Some(link.index))?;
        let mut addresses: Vec<IpAddr> = present.iter().map(|it| it.network.ip()).collect();
        // A hidden interface has lost its IPv6 address, to which Docker's proxy still connects.
        if !link.up
            && let Some(own) = target.address(IpFamily::Ipv6)
        {
            addresses.extend(self.gwbridge.leading_to(own));
        }
        let translations = addresses
            .into_iter()
            .filter(|address| !matches!(address, IpAddr::V6(ip) if ip.is_unicast_link_local()))
            .filter_map(|address| Some((address, target.address(IpFamily::of(address))?)));
        Ok(translations.collect())
    }

    /// The veth pair that connects the container to `docker_gwbridge`, if there is one.
    fn gwbridge_pair(&mut self) -> Result<Option<GwbridgePair>, Error> {
        let Some(bridge) = self.host.link(&self.gwbridge.link_name())? else {
            return Ok(None);
        };
        for inside in self.inside.links()? {
            let Some(index) = inside.peer_index else {
                continue;
            };
            let port = self.host.link_by_index(index)?;
            let Some(port) = port.filter(|port| port.master == Some(bridge.index)) else {
                continue;
            };
            // A container can create links with any index, so only the host's end proves the pair.
            let netns_id = self.host.netns_id(&self.netns)?;
            let leads_here = netns_id.is_some() && port.peer_netns_id == netns_id;
            if leads_here && port.peer_index == Some(inside.index) {
                let addresses = self.host.addresses(Some(bridge.index))?;
                let gateway = addresses
                    .iter()
                    .map(|it| it.network.ip())
                    .find(IpAddr::is_ipv4);
                return Ok(Some(GwbridgePair {
                    inside,
                    port,
                    gateway,
                }));
            }
        }
        Ok(None)
    }
}
