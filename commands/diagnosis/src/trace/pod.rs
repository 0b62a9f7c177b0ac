//! The interfaces of pods: from the source to the node, and from the node into the destination.

use std::net::IpAddr;

use netlink::{Handle, Link, link};
use node_host::leases::leases;

use super::lookup::Pod;
use super::reject_route;
use super::result::{Hop, LinkNetns};
use super::tracer::{Step, Tracer};

/// Where a packet leaves a pod.
#[derive(Debug)]
pub struct PodExit {
    /// The host end of the veth pair.
    pub host_link: Link,
    /// The next hop in the pod's route: the gateway, or the destination itself.
    pub next: IpAddr,
}

const CREATE_AGAIN: &str = "delete the pod, so that it is created again";

impl Pod {
    /// Whether its packets to an address pass the node's routing.
    pub fn uses_gateway_for(&self, dst: IpAddr) -> bool {
        let route = |netns| Handle::in_netns(netns).ok()?.route_to(dst).ok()?;
        let route = self.netns.as_ref().and_then(route);
        route.is_some_and(|route| route.gw.is_some())
    }
}

impl Tracer<'_> {
    /// From the pod to the host end of its veth pair. `None` if the packet does not leave the pod.
    pub fn leave_pod(&mut self, pod: &Pod, dst: IpAddr) -> Step<Option<PodExit>> {
        let Some(netns) = &pod.netns else {
            return Step::Continue(None);
        };
        let mut inside = self.require("pod", &pod.name, Handle::in_netns(netns))?;
        let hop = Hop::new("pod", format!("route to {dst}"), "");
        let route = match inside.route_to(dst) {
            Ok(Some(route)) => route,
            Ok(None) => {
                let reject = reject_route::find(&mut inside, "pod", dst);
                let missing = || hop.lost(format!("the pod has no route to {dst}"), CREATE_AGAIN);
                self.pass(reject.unwrap_or_else(missing))?;
                return Step::Break(());
            }
            Err(error) => {
                self.pass(hop.lost(
                    format!("the pod cannot send to {dst}: {error}"),
                    CREATE_AGAIN,
                ))?;
                return Step::Break(());
            }
        };
        if route.local {
            let object = format!("address {dst}");
            self.pass(Hop::new("pod", object, "belongs to the pod itself"))?;
            return Step::Continue(None);
        }
        let link = inside.link_by_index(route.dev);
        let Some(eth) = self.require("pod", "its interface", link)? else {
            return Step::Break(());
        };
        let via = route
            .gw
            .map_or_else(String::new, |gateway| format!("via {gateway} "));
        self.pass(Hop {
            effect: format!("{via}dev {}", eth.name),
            mtu: route.mtu,
            ..hop.owned(true)
        })?;
        let host_link = eth.peer_index.and_then(|index| self.link(index)).cloned();
        let eth = with_label_of(eth, host_link.as_ref());
        let counters = inside.counters(eth.index).ok().flatten();
        let netns = ("pod", LinkNetns::SourcePod);
        self.pass_interface(netns, &eth, counters, "leaves the pod")?;
        let Some(host_link) = host_link else {
            let reason = "the host end of this interface does not exist";
            self.pass(Hop::link("pod", &eth, "").lost(reason, CREATE_AGAIN))?;
            return Step::Break(());
        };
        self.interface("node", &host_link, "host end of the pod's interface")?;
        // The source that the kernel selects, unless the user has named another address of the pod.
        let selected = route.src.filter(|source| pod.addresses.contains(source));
        let mut own = pod.addresses.iter().copied();
        if let Some(source) = selected.or_else(|| own.find(|own| own.is_ipv4() == dst.is_ipv4())) {
            self.check_source(&eth, &host_link, source, "the packet")?;
        }
        Step::Continue(Some(PodExit {
            host_link,
            next: route.gw.unwrap_or(dst),
        }))
    }

    /// From the host end of the veth pair into the pod.
    pub fn enter_pod(&mut self, pod: Option<Pod>, dst: IpAddr) -> Step {
        let Some(netns) = pod.as_ref().and_then(|pod| pod.netns.as_ref()) else {
            let leases = leases(&self.config.network).unwrap_or_default();
            let reason = match leases.iter().any(|lease| lease.address == dst) {
                true => "its lease remains from a deleted pod",
                false => "it is not leased",
            };
            let hop = Hop::new("node", format!("pod {dst}"), "");
            let reason = format!("no pod of this node has {dst}: {reason}");
            return self.pass(hop.lost(reason, "heddle doctor"));
        };
        let read = Handle::in_netns(netns).and_then(|mut inside| {
            let addresses = inside.addresses(None)?;
            let mut with_address = addresses.iter().filter(|own| own.network.ip() == dst);
            let Some(index) = with_address.next().map(|address| address.index) else {
                return Ok(None);
            };
            let counters = inside.counters(index)?;
            Ok(inside.link_by_index(index)?.map(|eth| (eth, counters)))
        });
        let Some((eth, counters)) = self.require("pod", "its interface", read)? else {
            let hop = Hop::new("pod", format!("address {dst}"), "");
            return self.pass(hop.lost("the pod no longer has this address", CREATE_AGAIN));
        };
        let host_link = eth.peer_index.and_then(|index| self.link(index)).cloned();
        let eth = with_label_of(eth, host_link.as_ref());
        if let Some(host_link) = host_link {
            self.interface("node", &host_link, "host end of the pod's interface")?;
            self.check_source(&eth, &host_link, dst, "the replies of the destination")?;
        }
        let netns = ("pod", LinkNetns::DestinationPod);
        self.pass_interface(netns, &eth, counters, "enters the pod")?;
        self.pass(Hop::new("pod", format!("address {dst}"), "arrives").owned(true))
    }

    /// The host end of the veth pair of a pod on this node.
    pub fn host_link(&self, pod: &Pod) -> Option<Link> {
        let mut inside = Handle::in_netns(pod.netns.as_ref()?).ok()?;
        let addresses = inside.addresses(None).ok()?;
        let address = addresses
            .iter()
            .find(|address| pod.addresses.contains(&address.network.ip()))?;
        let eth = inside.link_by_index(address.index).ok()??;
        self.link(eth.peer_index?).cloned()
    }

    /// An interface of the node. The packet is lost if it is down or has no carrier.
    pub fn interface(&mut self, place: &str, link: &Link, effect: &str) -> Step {
        let counters = self.route.counters(link.index).ok().flatten();
        self.pass_interface((place, LinkNetns::Node), link, counters, effect)
    }

    fn pass_interface(
        &mut self,
        (place, netns): (&str, LinkNetns),
        link: &Link,
        counters: Option<link::Counters>,
        effect: &str,
    ) -> Step {
        let hop = Hop {
            counters: counters.map(Into::into),
            link: Some((netns, link.index)),
            ..Hop::link(place, link, effect)
        };
        // A bridge without a carrier has no port that is up. The hop of the port reports that.
        let has_carrier = link.carrier || link.bridge.is_some();
        self.pass(match (link.up, has_carrier) {
            (false, _) => hop.lost(
                format!("{} is down", link.name),
                format!("ip link set dev {} up", link.name),
            ),
            (true, false) => hop.lost(
                format!(
                    "{} has no carrier: its other end is down, or the cable is unplugged",
                    link.name
                ),
                format!("ip link show dev {}", link.name),
            ),
            (true, true) => hop,
        })
    }
}

/// Only the host end has an alias with our label, since an alias in the pod would be visible there.
fn with_label_of(eth: Link, host_link: Option<&Link>) -> Link {
    Link {
        alias: host_link.and_then(|link| link.alias.clone()),
        ..eth
    }
}
