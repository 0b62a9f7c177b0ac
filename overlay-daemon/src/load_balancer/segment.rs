//! Connects one segment's election to the network.
//!
//! We make the kernel send a probe by changing the address's neighbour entry. On the next tick, the
//! entry's state shows whether there was an answer. A node that takes an address while it is cut
//! off later yields to the other holder.

use std::collections::BTreeSet;
use std::mem::take;
use std::net::IpAddr;

use netlink::{Handle, Reachability, Solicitation};
use node_api::Problem;
use tracing::debug;

use super::announcement::Announcer;
use super::election::{Actions, Election, ProbeResults};
use super::heartbeat::{HeartbeatSocket, PORT};
use super::interfaces::SegmentInterface;
use super::suitability::Suitability;

/// How many routers, and how many nodes, are probed to check whether this node is cut off.
const WITNESSES: usize = 2;

#[derive(Debug)]
pub(super) struct Segment {
    pub interface: SegmentInterface,
    pub election: Election,
    socket: HeartbeatSocket,
    /// The routers and nodes whose answers show that this node is not cut off.
    witnesses: Vec<IpAddr>,
    /// The load balancer addresses that were probed in the last tick.
    probed: BTreeSet<IpAddr>,
    /// The witnesses that were probed in the last tick.
    asked: Vec<IpAddr>,
}

impl Segment {
    pub fn open(node: &str, interface: SegmentInterface) -> Result<Self, Problem> {
        Ok(Self {
            socket: open_socket(node, &interface)?,
            election: Election::new(node),
            interface,
            witnesses: Vec::new(),
            probed: BTreeSet::new(),
            asked: Vec::new(),
        })
    }

    /// Whether the existing socket is still usable for `interface`.
    pub fn fits(&self, interface: &SegmentInterface) -> bool {
        let old_source = self.interface.addresses.first();
        let new_source = interface.addresses.first();
        let is_source_right = match (old_source, new_source) {
            // Only IPv4 heartbeats have a fixed source.
            (Some(IpAddr::V6(_)), Some(IpAddr::V6(_))) => true,
            _ => old_source == new_source,
        };
        self.interface.index == interface.index && is_source_right
    }

    /// Picks the segment's first few routers and first few on-link `peers` as witnesses.
    pub fn choose_witnesses(&mut self, peers: &BTreeSet<IpAddr>) {
        let near = peers
            .iter()
            .filter(|peer| self.interface.prefix_of(**peer).is_some());
        let routers = self.interface.routers.iter().take(WITNESSES);
        self.witnesses = routers.chain(near.take(WITNESSES)).copied().collect();
    }

    /// Feeds the received heartbeats and probe results to the election, and advances it by one
    /// tick.
    pub fn tick(&mut self, handle: &mut Handle, suitability: Suitability) -> Actions {
        self.election.suitability = suitability;
        self.socket
            .receive(|node, handicap, claim| self.election.receive(node, handicap, claim));
        let answers = self.collect_answers(handle);
        self.election.tick(&answers)
    }

    /// Reads the last tick's probe results from the neighbour table, and deletes the probed
    /// addresses' entries.
    fn collect_answers(&mut self, handle: &mut Handle) -> ProbeResults {
        let mut answers = ProbeResults::default();
        let probed = take(&mut self.probed);
        for address in &probed {
            if self.has_answered(handle, *address) {
                answers.addresses.insert(*address);
            }
        }
        let asked = take(&mut self.asked);
        answers.is_witnessed = asked
            .into_iter()
            .any(|witness| self.has_answered(handle, witness));
        let deletions = probed.iter().map(|ip| self.solicitation(*ip).forget());
        execute(handle, deletions.collect());
        answers
    }

    fn has_answered(&self, handle: &mut Handle, ip: IpAddr) -> bool {
        matches!(self.reachability(handle, ip), Some(Reachability::Confirmed))
    }

    /// The state of an address's neighbour entry. Returns `None` on failure, which counts as a lost
    /// probe.
    fn reachability(&self, handle: &mut Handle, ip: IpAddr) -> Option<Reachability> {
        match handle.reachability(self.interface.index, ip) {
            Ok(reachability) => Some(reachability),
            Err(error) => {
                debug!(%error, %ip, "cannot read a neighbour");
                None
            }
        }
    }

    /// Sends the heartbeat, the announcements and the probes of a tick.
    pub fn send(&mut self, handle: &mut Handle, announcer: Option<&Announcer>, actions: Actions) {
        self.socket
            .send(self.election.suitability.as_holder, &actions.heartbeat);
        if let Some(announcer) = announcer {
            for address in actions.announcements {
                announcer.announce(self.interface.index, self.interface.mac, address);
            }
        }
        self.probed = actions.probes;
        let mut requests: Vec<_> = self
            .probed
            .iter()
            .flat_map(|ip| self.solicitation(*ip).broadcast())
            .collect();
        if actions.needs_witness {
            for &witness in &self.witnesses {
                let solicitation = self.solicitation(witness);
                // Regular traffic uses a witness's neighbour entry too, so we must not delete a
                // valid one.
                let probe = match self.reachability(handle, witness) {
                    Some(Reachability::Confirmed | Reachability::Cached) => solicitation.unicast(),
                    Some(Reachability::Unknown) => solicitation.broadcast(),
                    // A static entry never shows whether there was an answer.
                    Some(Reachability::Static) | None => continue,
                };
                requests.extend(probe);
                self.asked.push(witness);
            }
        }
        execute(handle, requests);
    }

    fn solicitation(&self, ip: IpAddr) -> Solicitation {
        Solicitation {
            dev: self.interface.index,
            ip,
        }
    }
}

/// Opens the socket for heartbeats. An interface has at least one address, and the first one is the
/// source.
fn open_socket(node: &str, interface: &SegmentInterface) -> Result<HeartbeatSocket, Problem> {
    HeartbeatSocket::open(node, interface.index, interface.addresses[0]).map_err(|error| {
        let remedy = if error.kind() == std::io::ErrorKind::PermissionDenied {
            "give the daemon CAP_NET_BIND_SERVICE".to_owned()
        } else {
            format!("stop the process that `ss -lunp sport = {PORT}` shows")
        };
        let cause = format!(
            "this node announces no addresses there, because it cannot open UDP port {PORT}: {error}"
        );
        Problem::new(&interface.name, cause).with_remedy(remedy)
    })
}

/// Changes neighbour entries. A failure counts as a lost probe, and a missing entry is expected.
fn execute(handle: &mut Handle, requests: Vec<netlink::Request>) {
    if let Err(error) = handle.execute_ignoring(requests, netlink::Error::is_not_found) {
        debug!(%error, "cannot probe a neighbour");
    }
}
