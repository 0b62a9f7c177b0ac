//! Deletes the kernel's leftover state for former endpoints: affinities, and UDP flows, which never
//! end by themselves.
//!
//! Changes only record where to look. Flows and affinities are then compared with the current
//! routes, so it does not matter which events led to those routes.
//!
//! TCP handshakes that began before their frontend existed are deleted too. Otherwise their
//! retransmissions, and later connections from the same ports, would never be translated.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use netlink::conntrack::{Addresses, Connection};
use netlink::nft::{self, IpFamily};
use services::{Changes, Compiler, Frontend, FrontendKind, Protocol, Route};

use super::kernel::ServiceKernel;
use super::sets;

/// What the next [`StaleState::delete`] has to search.
#[derive(Default)]
pub(super) struct StaleState {
    /// The UDP frontends whose flows must be checked, including removed frontends.
    udp_frontends: BTreeSet<Frontend>,
    /// The families whose affinities have to be checked.
    affinity_families: BTreeSet<IpFamily>,
    /// Whether handshakes may have passed untranslated.
    has_handshakes: bool,
}

impl StaleState {
    pub fn is_pending(&self) -> bool {
        !self.udp_frontends.is_empty() || !self.affinity_families.is_empty() || self.has_handshakes
    }

    /// Notes what an update's changes may have made stale.
    pub fn note_changes(&mut self, changes: &Changes) {
        for (frontend, [old, new]) in &changes.routes {
            let keeps_all_flows = match (old, new) {
                (Some(old), Some(new)) => keeps_endpoints(old, new),
                _ => false,
            };
            if frontend.protocol == Protocol::Udp && !keeps_all_flows {
                self.udp_frontends.insert(*frontend);
            }
            // Earlier handshakes to a NodePort were refused by the node itself, so none can be
            // pending.
            if let (None, Some(new)) = (old, new)
                && new.kind != FrontendKind::NodePort
            {
                self.has_handshakes = true;
            }
            if old.as_ref().is_some_and(|old| old.affinity.is_some()) {
                self.affinity_families
                    .insert(IpFamily::of(frontend.address));
            }
        }
    }

    /// Notes that anything may be stale, including the frontends in `removed`, because the table's
    /// content was unknown.
    pub fn note_everything(&mut self, compiler: &Compiler, removed: Vec<Frontend>) {
        let current = compiler.routes().map(|(frontend, ..)| frontend);
        let frontends = current.chain(removed);
        self.udp_frontends
            .extend(frontends.filter(|frontend| frontend.protocol == Protocol::Udp));
        self.affinity_families.extend(IpFamily::ALL);
        self.has_handshakes = true;
    }

    /// Deletes stale state, and returns the number of UDP flows deleted. Anything that fails stays
    /// pending.
    pub fn delete(
        &mut self,
        kernel: &mut impl ServiceKernel,
        compiler: &Compiler,
    ) -> netlink::Result<u64> {
        // Delete affinities first, or they would send a flow straight back to its old endpoint.
        while let Some(family) = self.affinity_families.first().copied() {
            kernel.delete_affinities(family, |element| {
                is_stale_affinity(compiler, element, family)
            })?;
            self.affinity_families.remove(&family);
        }

        let mut count = 0;
        for family in IpFamily::ALL {
            let is_of_family = |frontend: &Frontend| IpFamily::of(frontend.address) == family;
            if self.udp_frontends.iter().any(is_of_family) {
                count +=
                    kernel.delete_udp_flows(family, |flow| self.is_stale_flow(compiler, flow))?;
            }
        }
        self.udp_frontends.clear();

        if self.has_handshakes {
            kernel.delete_handshakes(|entry| is_stale_handshake(compiler, entry))?;
            self.has_handshakes = false;
        }
        Ok(count as u64)
    }

    /// Whether a UDP flow to a noted frontend goes anywhere other than a serving endpoint. This
    /// includes flows that predate their Service: they are untranslated, so they expect replies
    /// from the frontend itself.
    fn is_stale_flow(&self, compiler: &Compiler, flow: &Connection) -> bool {
        let frontend = Frontend {
            address: flow.original.destination,
            protocol: Protocol::Udp,
            port: flow.original.destination_port,
        };
        if !self.udp_frontends.contains(&frontend) {
            return false;
        }
        let endpoint = SocketAddr::new(flow.reply.source, flow.reply.source_port);
        match compiler.route(&frontend) {
            Some((_, route)) => !route.is_serving(endpoint),
            None => true,
        }
    }
}

/// Whether each serving endpoint of the old route still serves in the new one.
fn keeps_endpoints(old: &Route, new: &Route) -> bool {
    old.serving.iter().all(|endpoint| new.is_serving(*endpoint))
}

/// Whether an affinity points to an endpoint that its client could no longer be given, or belongs
/// to a frontend without affinity. Elements that cannot be decoded are kept.
fn is_stale_affinity(compiler: &Compiler, element: &nft::Element, family: IpFamily) -> bool {
    let Some(affinity) = sets::decode_affinity(element, family) else {
        return false;
    };
    let Some((_, route)) = compiler.route(&affinity.frontend) else {
        return true;
    };
    let is_inside = compiler.environment().is_inside(affinity.client);
    let choices = route.choices(is_inside);
    // The endpoints of a route are sorted.
    let may_be_chosen = choices.binary_search(&affinity.endpoint).is_ok();
    route.affinity.is_none() || !may_be_chosen
}

/// Whether `entry` is a handshake to a Service's frontend that was not DNATed. Only such entries
/// may be deleted, because an established connection on the fast path can also look like a
/// handshake to conntrack.
fn is_stale_handshake(compiler: &Compiler, entry: &Addresses) -> bool {
    let Some((protocol, port)) = entry.port else {
        return false;
    };
    let frontend = Frontend {
        address: entry.destination,
        protocol,
        port,
    };
    let Some((_, route)) = compiler.route(&frontend) else {
        return false;
    };
    // The responder is the destination after NAT, so an unchanged destination normally means that
    // there was no DNAT. The exception is a host-network endpoint that has the same address as the
    // frontend.
    let is_responder = |endpoint: &SocketAddr| endpoint.ip() == entry.responder;
    entry.responder == entry.destination && !route.serving.iter().any(is_responder)
}

#[cfg(test)]
mod tests;
