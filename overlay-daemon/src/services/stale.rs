//! Deletes what the kernel remembers of former endpoints: UDP flows, which never end by themselves, and affinities. Both are compared with
//! the current routes, so it does not matter which events have led to these. It also deletes TCP handshakes that began
//! before their frontend: their retransmissions, and later connections from their ports, would never be translated.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use netlink::conntrack::{self, Connection};
use netlink::nft::{self, IpFamily};
use node_host::tables::SERVICES_TABLE;
use services::{Changes, Compiler, Frontend, FrontendKind, Protocol, Route};

use super::sets::{self, Operation, Set};

pub(super) struct StaleState {
    conntrack: conntrack::Handle,
    nft: nft::Handle,
    /// The UDP frontends whose flows have to be checked. They may no longer exist.
    flows: BTreeSet<Frontend>,
    /// The families whose affinities have to be checked.
    affinities: BTreeSet<IpFamily>,
    /// Whether handshakes may have passed untranslated.
    handshakes: bool,
}

impl StaleState {
    pub fn new() -> netlink::Result<Self> {
        Ok(Self {
            conntrack: conntrack::Handle::new()?,
            nft: nft::Handle::new()?,
            flows: BTreeSet::new(),
            affinities: BTreeSet::new(),
            handshakes: false,
        })
    }

    pub fn is_pending(&self) -> bool {
        !self.flows.is_empty() || !self.affinities.is_empty() || self.handshakes
    }

    pub fn note_changes(&mut self, changes: &Changes) {
        for (frontend, [old, new]) in &changes.routes {
            let only_gains = old.as_ref().zip(new.as_ref()).is_some_and(|(old, new)| {
                old.serving.iter().all(|endpoint| new.is_serving(*endpoint))
            });
            if frontend.protocol == Protocol::Udp && !only_gains {
                self.flows.insert(*frontend);
            }
            // Those to a NodePort were refused.
            self.handshakes |= old.is_none()
                && new
                    .as_ref()
                    .is_some_and(|route| route.kind != FrontendKind::NodePort);
            if old.as_ref().is_some_and(|old| old.affinity.is_some()) {
                self.affinities.insert(IpFamily::of(frontend.address));
            }
        }
    }

    pub fn note_everything(&mut self, compiler: &Compiler, removed: Vec<Frontend>) {
        let frontends = compiler
            .routes()
            .map(|(frontend, ..)| frontend)
            .chain(removed);
        self.flows
            .extend(frontends.filter(|frontend| frontend.protocol == Protocol::Udp));
        self.affinities.extend(IpFamily::ALL);
        self.handshakes = true;
    }

    /// Returns the number of deleted flows. What fails stays pending.
    /// Affinities come first, because they would lead a flow back to its endpoint.
    pub fn delete(&mut self, compiler: &Compiler) -> netlink::Result<u64> {
        let mut count = 0;
        while let Some(family) = self.affinities.first().copied() {
            self.delete_affinities(compiler, family)?;
            self.affinities.remove(&family);
        }
        for family in IpFamily::ALL {
            if self
                .flows
                .iter()
                .any(|frontend| IpFamily::of(frontend.address) == family)
            {
                let mut flows = self
                    .conntrack
                    .connections(family, Protocol::Udp.number(), None)?;
                flows.retain(|flow| self.is_stale(compiler, flow));
                self.conntrack.delete(&flows)?;
                count += flows.len() as u64;
            }
        }
        self.flows.clear();
        if self.handshakes {
            self.delete_handshakes(compiler)?;
            self.handshakes = false;
        }
        Ok(count)
    }

    fn delete_handshakes(&mut self, compiler: &Compiler) -> netlink::Result<()> {
        let handshakes = self.conntrack.unanswered(|entry| {
            entry.responder == entry.destination && compiler.has_address(entry.destination)
        })?;
        self.conntrack.delete_entries(handshakes)
    }

    /// A flow from before its Service is not translated, so its replies are expected from the frontend, which is no endpoint either.
    fn is_stale(&self, compiler: &Compiler, flow: &Connection) -> bool {
        let frontend = Frontend {
            address: flow.original.destination,
            protocol: Protocol::Udp,
            port: flow.original.destination_port,
        };
        let endpoint = SocketAddr::new(flow.reply.source, flow.reply.source_port);
        self.flows.contains(&frontend)
            && !compiler
                .route(&frontend)
                .is_some_and(|(_, route)| route.is_serving(endpoint))
    }

    /// The transaction is repeated if an element expires before it.
    fn delete_affinities(&mut self, compiler: &Compiler, family: IpFamily) -> netlink::Result<()> {
        let is_stale = |element: &nft::Element| {
            sets::decode_affinity(element, family).is_some_and(|(frontend, client, endpoint)| {
                let is_inside = compiler.environment().is_inside(client);
                let keeps = |route: &Route| {
                    route.affinity.is_some()
                        && route.choices(is_inside).binary_search(&endpoint).is_ok()
                };
                !compiler
                    .route(&frontend)
                    .is_some_and(|(_, route)| keeps(route))
            })
        };
        self.nft
            .commit_with_retry(SERVICES_TABLE, |handle, transaction| {
                let elements = handle.elements(SERVICES_TABLE, &Set::Affinity.name(family))?;
                let stale = elements
                    .into_iter()
                    .filter(is_stale)
                    .map(|element| ((Set::Affinity, family), element));
                sets::change(transaction, Operation::Delete, stale);
                Ok(())
            })
    }
}
