//! Traces through pod interfaces: from the source pod to the node, and from the node into the
//! destination pod.

use std::net::IpAddr;

use netlink::netns::Netns;
use netlink::{Handle, Link, ResolvedRoute, link};
use node_host::leases::leases;

use super::lookup::TraceEnd;
use super::reject_route;
use super::result::{Counters, Hop, HopKind, LinkId, LinkNetns};
use super::tracer::{Step, Tracer, route_target};
use crate::pods::recreate_remedy;

/// Where a packet leaves a pod.
#[derive(Debug)]
pub struct PodExit {
    /// The host end of the veth pair.
    pub host_link: Link,
    /// The next hop in the pod's route: the gateway, or the destination itself.
    pub next: IpAddr,
}

impl TraceEnd {
    /// Whether the pod's packets to `dst` are routed by the node. Returns false if the pod's route
    /// cannot be read, so that the caller checks the bridge instead of assuming that all is well.
    pub fn uses_gateway_for(&self, dst: IpAddr) -> bool {
        let Some(netns) = &self.netns else {
            return false;
        };
        let route = Handle::in_netns(netns).and_then(|mut inside| inside.route_to(dst));
        matches!(route, Ok(Some(route)) if route.gw.is_some())
    }
}

/// The container end of a pod's veth pair.
struct PodInterface {
    link: Link,
    counters: Option<link::Counters>,
}

impl Tracer<'_> {
    /// Follows the packet from the pod to the host end of its veth pair. Yields `None` if the
    /// packet doesn't leave the pod.
    pub fn leave_pod(&mut self, pod: &TraceEnd, dst: IpAddr) -> Step<Option<PodExit>> {
        let workload = self.workload();
        let Some(netns) = &pod.netns else {
            return Step::Continue(None);
        };
        let mut inside = self.require("pod", &pod.name, Handle::in_netns(netns))?;
        let route = self.require_route_in_pod(&mut inside, dst)?;
        if route.local {
            let object = format!("address {dst}");
            self.pass(Hop::new(
                "pod",
                object,
                format!("belongs to the {workload} itself"),
            ))?;
            return Step::Continue(None);
        }
        let link = inside.link_by_index(route.dev);
        let Some(eth) = self.require("pod", "its interface", link)? else {
            // The interface was deleted after the route lookup.
            return Step::Break(());
        };
        let hop = Hop::new(
            "pod",
            format!("route to {dst}"),
            route_target(route.gw, &eth.name),
        );
        self.pass(Hop {
            mtu: route.mtu,
            ..hop.of_heddle()
        })?;

        let host_link = self.other_end(&eth);
        let eth = with_label_of(eth, host_link.as_ref());
        // Counters are purely informational, so omit them if they cannot be read.
        let counters = inside.counters(eth.index).ok().flatten();
        self.pass_link(
            "pod",
            LinkNetns::SourcePod,
            &eth,
            counters,
            &format!("leaves the {workload}"),
        )?;
        let Some(host_link) = host_link else {
            let reason = "the host end of this interface does not exist";
            return self
                .end_at(Hop::link("pod", &eth, "").lost(reason, recreate_remedy(self.config)));
        };
        self.pass_interface(
            "node",
            &host_link,
            &format!("host end of the {workload}'s interface"),
        )?;

        // Check the source address that the kernel selects, unless the user specified another of
        // the pod's addresses.
        let selected = route.src.filter(|source| pod.addresses.contains(source));
        if let Some(source) = selected.or_else(|| pod.address_for(dst)) {
            self.check_source(&eth, &host_link, source, "the packet")?;
        }
        Step::Continue(Some(PodExit {
            host_link,
            next: route.gw.unwrap_or(dst),
        }))
    }

    /// Looks up the route to `dst` using `inside`, a handle in the pod's namespace. Ends the trace
    /// if there is no route.
    fn require_route_in_pod(&mut self, inside: &mut Handle, dst: IpAddr) -> Step<ResolvedRoute> {
        let workload = self.workload();
        let hop = Hop::new("pod", format!("route to {dst}"), "");
        let lost = match inside.route_to(dst) {
            Ok(Some(route)) => return Step::Continue(route),
            Ok(None) => match reject_route::find(inside, dst)
                .map(|route| reject_route::hop(&route, "pod"))
            {
                Some(rejected) => rejected,
                None => hop.lost(
                    format!("the {workload} has no route to {dst}"),
                    recreate_remedy(self.config),
                ),
            },
            Err(error) => hop.lost(
                format!("the {workload} cannot send to {dst}: {error}"),
                recreate_remedy(self.config),
            ),
        };
        self.end_at(lost)
    }

    /// Follows the packet from the host end of the veth pair into the pod. `pod` is `None` if no
    /// local pod has the address `dst`.
    pub fn enter_pod(&mut self, pod: Option<TraceEnd>, dst: IpAddr) -> Step {
        let workload = self.workload();
        let Some(netns) = pod.as_ref().and_then(|pod| pod.netns.as_ref()) else {
            return self.end_at_missing_pod(dst);
        };
        let found = self.require("pod", "its interface", interface_with_address(netns, dst))?;
        let Some(PodInterface { link, counters }) = found else {
            let hop = Hop::new("pod", format!("address {dst}"), "");
            return self.pass(hop.lost(
                format!("the {workload} no longer has this address"),
                recreate_remedy(self.config),
            ));
        };
        let host_link = self.other_end(&link);
        let eth = with_label_of(link, host_link.as_ref());
        if let Some(host_link) = host_link {
            self.pass_interface(
                "node",
                &host_link,
                &format!("host end of the {workload}'s interface"),
            )?;
            self.check_source(&eth, &host_link, dst, "the replies of the destination")?;
        }
        self.pass_link(
            "pod",
            LinkNetns::DestinationPod,
            &eth,
            counters,
            &format!("enters the {workload}"),
        )?;
        self.pass(Hop::new("pod", format!("address {dst}"), "arrives").of_heddle())
    }

    /// Ends the trace at an address in this node's pod CIDR that no pod has.
    fn end_at_missing_pod(&mut self, dst: IpAddr) -> Step {
        let workload = self.workload();
        let reason = match leases(&self.config.network) {
            Ok(leases) if leases.iter().any(|lease| lease.address == dst) => {
                format!("its lease remains from a deleted {workload}")
            }
            Ok(_) => "it is not leased".to_owned(),
            Err(error) => error.to_string(),
        };
        let hop = Hop::new("node", format!("pod {dst}"), "").with_kind(HopKind::Vacancy);
        self.end_at(hop.lost(
            format!("no {workload} of this node has {dst}: {reason}"),
            "heddle doctor",
        ))
    }

    /// The host end of a local destination's veth pair. Returns `None` if the pod's interface
    /// cannot be read, in which case [`Self::enter_pod`] reads it again and reports the error.
    pub fn host_link(&self, pod: &TraceEnd) -> Option<Link> {
        let mut inside = Handle::in_netns(pod.netns.as_ref()?).ok()?;
        let addresses = inside.addresses(None).ok()?;
        let address = addresses
            .iter()
            .find(|address| pod.addresses.contains(&address.network.ip()))?;
        let eth = inside.link_by_index(address.index).ok().flatten()?;
        self.other_end(&eth)
    }

    /// The host end that belongs to the container end `eth`.
    fn other_end(&self, eth: &Link) -> Option<Link> {
        self.link(eth.peer_index?).cloned()
    }

    /// Appends the hop for an interface of the node. The packet is lost if the interface is down or
    /// has no carrier.
    pub fn pass_interface(&mut self, place: &str, link: &Link, effect: &str) -> Step {
        // Counters are purely informational, so omit them if they cannot be read.
        let counters = self.route.counters(link.index).ok().flatten();
        self.pass_link(place, LinkNetns::Node, link, counters, effect)
    }

    /// Like [`Self::pass_interface`], but for an interface in any namespace.
    fn pass_link(
        &mut self,
        place: &str,
        netns: LinkNetns,
        link: &Link,
        counters: Option<link::Counters>,
        effect: &str,
    ) -> Step {
        let hop = Hop {
            counters: counters.map(|counters| Counters::new(link.kind.as_deref(), counters)),
            link: Some(LinkId {
                netns,
                index: link.index,
            }),
            ..Hop::link(place, link, effect)
        };
        let name = &link.name;
        if !link.up {
            return self.end_at(hop.lost(
                format!("{name} is down"),
                format!("ip link set dev {name} up"),
            ));
        }
        // A bridge has no carrier when none of its ports is up. The port's own hop reports that.
        let is_bridge = link.bridge.is_some();
        if !link.carrier && !is_bridge {
            return self.end_at(hop.lost(
                format!("{name} has no carrier: its other end is down, or the cable is unplugged"),
                format!("ip link show dev {name}"),
            ));
        }
        self.pass(hop)
    }
}

/// The interface in a pod's namespace that has the address, if any.
fn interface_with_address(netns: &Netns, address: IpAddr) -> netlink::Result<Option<PodInterface>> {
    let mut inside = Handle::in_netns(netns)?;
    let addresses = inside.addresses(None)?;
    let Some(found) = addresses.iter().find(|own| own.network.ip() == address) else {
        return Ok(None);
    };
    let counters = inside.counters(found.index)?;
    let link = inside.link_by_index(found.index)?;
    Ok(link.map(|link| PodInterface { link, counters }))
}

/// Gives the container end `eth` the alias of its host end, so that its hop is marked as ours. Only
/// the host end has an alias with our label, since an alias in the pod would be visible there.
fn with_label_of(eth: Link, host_link: Option<&Link>) -> Link {
    Link {
        alias: host_link.and_then(|link| link.alias.clone()),
        ..eth
    }
}
