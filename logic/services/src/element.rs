//! The elements that express a route. `docs/develop/internals.md` shows the rules that use them.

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
    /// It is served.
    Frontend(Frontend),
    /// The endpoint with this index.
    Slot(Group, Frontend, u32, SocketAddr),
    /// The number of slots, rounded up to a power of two. Omitted if the frontend has no endpoints.
    Size(Group, Frontend, u32),
    /// No node has an endpoint.
    Rejected(Frontend),
    /// It has one of the properties `LocalPolicy`, `Masqueraded`, `Sticky` and `Restricted`. Other frontends skip their lookups.
    Special(Frontend),
    /// Clients outside the cluster use the group `Local`, and keep their address.
    LocalPolicy(Frontend),
    /// All clients are masqueraded.
    Masqueraded(Frontend),
    /// It has session affinity.
    Sticky(Frontend),
    /// The timeout of that in seconds.
    Timeout(Frontend, u32),
    /// It has source ranges.
    Restricted(Frontend),
    /// One of them.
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

/// A value that nftables takes only from a rule. The number of different ones is bounded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Parameter {
    /// The timeout of an affinity in seconds. A family has the rule only if it needs it: `nft` 1.0.6 cannot load the one for IPv6.
    Timeout(IpFamily, u32),
    /// The netmask of a source range.
    Mask(IpAddr),
}

impl Route {
    /// The elements that contain the frontend.
    pub(crate) fn own_elements(&self, frontend: Frontend) -> impl Iterator<Item = Element> {
        let is_masqueraded =
            self.kind != FrontendKind::ClusterIp && self.policy == TrafficPolicy::Cluster;
        let special = [
            self.local.as_ref().map(|_| Element::LocalPolicy(frontend)),
            is_masqueraded.then_some(Element::Masqueraded(frontend)),
            self.affinity.map(|_| Element::Sticky(frontend)),
            self.sources.as_ref().map(|_| Element::Restricted(frontend)),
        ];
        let is_special = special.iter().any(Option::is_some);
        let others = [
            Some(Element::Frontend(frontend)),
            is_special.then_some(Element::Special(frontend)),
            (self.serving.is_empty() && self.endpoints.is_empty())
                .then_some(Element::Rejected(frontend)),
            self.affinity
                .map(|seconds| Element::Timeout(frontend, seconds)),
        ];
        let slots = self.groups().flat_map(move |(group, endpoints)| {
            let size = u32::try_from(endpoints.len().next_power_of_two()).unwrap_or_default();
            (0..)
                .zip(endpoints)
                .map(move |(index, endpoint)| Element::Slot(group, frontend, index, *endpoint))
                .chain((!endpoints.is_empty()).then_some(Element::Size(group, frontend, size)))
        });
        let sources = self
            .source_ranges()
            .map(move |range| Element::Source(frontend, range));
        others
            .into_iter()
            .chain(special)
            .flatten()
            .chain(slots)
            .chain(sources)
    }

    /// The elements that other frontends may need too.
    pub(crate) fn shared_elements(
        &self,
        frontend: Frontend,
        environment: &Environment,
    ) -> BTreeSet<Element> {
        let hairpins = self
            .endpoints
            .iter()
            .map(SocketAddr::ip)
            .filter(|address| within(&environment.pod_cidrs, *address))
            .map(Element::Hairpin);
        let masks = self
            .source_ranges()
            .map(|range| Parameter::Mask(range.mask()));
        let parameters = masks
            .chain(
                self.affinity
                    .map(|seconds| Parameter::Timeout(IpFamily::of(frontend.address), seconds)),
            )
            .map(Element::Parameter);
        hairpins
            .chain(parameters)
            .chain(match self.other_ports {
                OtherPorts::Untouched => None,
                OtherPorts::Refused => Some(Element::Address(frontend.address)),
                OtherPorts::RefusedFromOutside => Some(Element::Announced(frontend.address)),
            })
            .collect()
    }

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
