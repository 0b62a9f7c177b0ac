//! Where a datagram arrives: through routers with NAT, and through the tunnels of relays.

use std::net::SocketAddr;

use gossip::{Lane, NodeId, transit};

use crate::world::{Instant, PORT, SECOND, World};

/// How long a router keeps an unused mapping.
const MAPPING_TIME: Instant = 30 * SECOND;

impl World {
    /// The receiving host, and the source address that it sees.
    pub fn route(&mut self, sender: usize, to: SocketAddr) -> Option<(usize, SocketAddr)> {
        if let Some((_, id)) = transit::split(to.ip()) {
            let receiver = self
                .hosts
                .iter()
                .position(|host| NodeId::of(host.key) == id)?;
            let source = NodeId::of(self.hosts[sender].key).address(Lane::DIRECT);
            return self
                .has_path(sender, receiver)
                .then_some((receiver, (source, PORT).into()));
        }
        let host = &mut self.hosts[sender];
        if host.is_hidden {
            host.dialed.insert(to, self.now);
        }
        let from = host.address;
        let receiver = self.hosts.iter().position(|host| host.address == to)?;
        let host = &self.hosts[receiver];
        let is_answer = host
            .dialed
            .get(&from)
            .is_some_and(|at| self.now < at + MAPPING_TIME);
        (!host.is_hidden || is_answer).then_some((receiver, from))
    }

    /// Two hidden hosts need an elector to which both have a tunnel.
    fn has_path(&self, a: usize, b: usize) -> bool {
        let is_relay = |host: usize| {
            let machine = self.hosts[host].machine.as_ref();
            machine.is_some_and(|it| it.electors(self.time(host)).includes_this_node)
        };
        self.has_tunnel(a, b)
            || (0..self.hosts.len()).any(|relay| {
                self.has_tunnel(a, relay) && self.has_tunnel(b, relay) && is_relay(relay)
            })
    }

    /// Both know each other, and one knows where to dial the other.
    fn has_tunnel(&self, a: usize, b: usize) -> bool {
        let address_at = |own: usize, other: usize| {
            let mut members = self.hosts[own].machine.as_ref()?.nodes();
            Some(
                members
                    .find(|it| it.key == Some(self.hosts[other].key))?
                    .address,
            )
        };
        self.hosts[a].side == self.hosts[b].side
            && address_at(a, b)
                .zip(address_at(b, a))
                .is_some_and(|(of_b, of_a)| {
                    of_b == self.hosts[b].address || of_a == self.hosts[a].address
                })
    }
}
