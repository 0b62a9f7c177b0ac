//! The nftables set and map elements that implement a route. The rules that use them are in
//! `overlay-daemon/src/services/rules.rs`.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use base::IpFamily;
use ipnetwork::IpNetwork;

use crate::model::{Environment, TrafficPolicy, within};
use crate::route::{Frontend, FrontendKind, OtherPorts, Route};

/// The maximum number of endpoints of a frontend, a power of two.
pub const MAX_ENDPOINTS: usize = 1 << 14;

/// One of the two lists of endpoints of a frontend.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Group {
    /// [`Route::endpoints`].
    Main,
    /// [`Route::local`].
    Local,
}

/// An element of a set or map.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Element {
    /// The frontend is served.
    Frontend(Frontend),
    /// The endpoint with this index in a group of the frontend.
    Slot(Group, Frontend, u32, SocketAddr),
    /// The number of slots, rounded up to a power of two. Omitted if the frontend has no endpoints.
    Size(Group, Frontend, u32),
    /// No node has an endpoint, so connections are rejected.
    Rejected(Frontend),
    /// The frontend has one of the properties `LocalPolicy`, `Masqueraded`, `Sticky` and
    /// `Restricted`. Other frontends skip their lookups.
    Special(Frontend),
    /// Clients outside the cluster use the group `Local`, and keep their address.
    LocalPolicy(Frontend),
    /// All clients are masqueraded.
    Masqueraded(Frontend),
    /// The frontend has session affinity.
    Sticky(Frontend),
    /// The timeout of the session affinity in seconds.
    Timeout(Frontend, u32),
    /// The frontend has source ranges.
    Restricted(Frontend),
    /// One source range of the frontend.
    Source(Frontend, IpNetwork),
    /// Other ports of this address are refused.
    Address(IpAddr),
    /// Other ports of this address are refused for packets from other hosts.
    Announced(IpAddr),
    /// This pod of the node is an endpoint, so it can connect to itself.
    Hairpin(IpAddr),
    /// Not an element, but a rule that the elements need.
    Parameter(Parameter),
}

/// A value that nftables accepts only in a rule, not in an element. The number of distinct values
/// is bounded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Parameter {
    /// A session affinity timeout in seconds. The rule is created only for families that need it,
    /// because `nft` 1.0.6 cannot load the IPv6 rule.
    Timeout(IpFamily, u32),
    /// The netmask of a source range, and its prefix length.
    Mask(IpAddr, u8),
}

impl Route {
    /// The elements that are keyed by this frontend, and so are never shared.
    pub(crate) fn own_elements(&self, frontend: Frontend) -> impl Iterator<Item = Element> {
        // A client from outside may get an endpoint on another node, whose replies must return
        // through this one.
        let is_masqueraded =
            self.kind != FrontendKind::ClusterIp && self.policy == TrafficPolicy::Cluster;
        // In both arrays, an element is `None` if the route lacks the property.
        let special_properties = [
            self.local
                .is_some()
                .then_some(Element::LocalPolicy(frontend)),
            is_masqueraded.then_some(Element::Masqueraded(frontend)),
            self.affinity.is_some().then_some(Element::Sticky(frontend)),
            self.sources
                .is_some()
                .then_some(Element::Restricted(frontend)),
        ];
        let is_special = special_properties.iter().any(Option::is_some);
        // If only other nodes have endpoints, clients are dropped instead, as with kube-proxy.
        let is_rejected = self.serving.is_empty() && self.endpoints.is_empty();
        let basic_properties = [
            Some(Element::Frontend(frontend)),
            is_special.then_some(Element::Special(frontend)),
            is_rejected.then_some(Element::Rejected(frontend)),
            self.affinity
                .map(|seconds| Element::Timeout(frontend, seconds)),
        ];
        let properties = basic_properties
            .into_iter()
            .chain(special_properties)
            .flatten();
        let slots = self
            .groups()
            .flat_map(move |(group, endpoints)| group_elements(group, frontend, endpoints));
        let sources = self
            .source_ranges()
            .map(move |range| Element::Source(frontend, range));
        properties.chain(slots).chain(sources)
    }

    /// The elements that other frontends may need too.
    pub(crate) fn shared_elements(
        &self,
        frontend: Frontend,
        environment: &Environment,
    ) -> BTreeSet<Element> {
        let mut elements = BTreeSet::new();
        // An endpoint on this node may be chosen for its own connections (hairpinning).
        for endpoint in self.endpoints.iter() {
            if within(&environment.pod_cidrs, endpoint.ip()) {
                elements.insert(Element::Hairpin(endpoint.ip()));
            }
        }
        for range in self.source_ranges() {
            elements.insert(Element::Parameter(Parameter::Mask(
                range.mask(),
                range.prefix(),
            )));
        }
        if let Some(seconds) = self.affinity {
            let family = IpFamily::of(frontend.address);
            elements.insert(Element::Parameter(Parameter::Timeout(family, seconds)));
        }
        match self.other_ports {
            OtherPorts::Untouched => {}
            OtherPorts::Refused => {
                elements.insert(Element::Address(frontend.address));
            }
            OtherPorts::RefusedFromOutside => {
                elements.insert(Element::Announced(frontend.address));
            }
        }
        elements
    }

    /// The lists of endpoints: the main one, and the local one if the route has it.
    fn groups(&self) -> impl Iterator<Item = (Group, &[SocketAddr])> {
        let local = self.local.as_deref().map(|local| (Group::Local, local));
        [(Group::Main, &*self.endpoints)].into_iter().chain(local)
    }

    fn source_ranges(&self) -> impl Iterator<Item = IpNetwork> {
        self.sources
            .iter()
            .flat_map(|ranges| ranges.iter().copied())
    }
}

/// One slot for each endpoint of a group, and then the group's size unless it is empty.
fn group_elements(
    group: Group,
    frontend: Frontend,
    endpoints: &[SocketAddr],
) -> impl Iterator<Item = Element> {
    let slots = (0..)
        .zip(endpoints)
        .map(move |(index, endpoint)| Element::Slot(group, frontend, index, *endpoint));
    let size = if endpoints.is_empty() {
        None
    } else {
        debug_assert!(endpoints.len() <= MAX_ENDPOINTS);
        let rounded = u32::try_from(endpoints.len().next_power_of_two()).unwrap_or(u32::MAX);
        Some(Element::Size(group, frontend, rounded))
    };
    slots.chain(size)
}
