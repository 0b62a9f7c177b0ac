//! Connects the election of one segment to the network.

use std::collections::BTreeSet;
use std::mem::take;
use std::net::IpAddr;

use netlink::{Handle, Reachability, Solicitation};
use node_api::Problem;
use tracing::debug;

use super::announcement::Announcer;
use super::election::{Actions, Answers, Election};
use super::heartbeat::{HeartbeatSocket, PORT};
use super::interfaces::Interface;
use super::standing::Standing;

/// The number of routers, and that of nodes, that are asked whether this node is cut off.
const WITNESSES: usize = 2;

#[derive(Debug)]
pub(super) struct Segment {
    pub interface: Interface,
    pub election: Election,
    socket: HeartbeatSocket,
    witnesses: Vec<IpAddr>,
    /// The addresses and the witnesses that were probed in the last tick.
    probed: BTreeSet<IpAddr>,
    asked: Vec<IpAddr>,
}

impl Segment {
    pub fn open(node: &str, interface: Interface) -> Result<Self, Problem> {
        Ok(Self {
            socket: open_socket(node, &interface)?,
            election: Election::new(node),
            interface,
            witnesses: Vec::new(),
            probed: BTreeSet::new(),
            asked: Vec::new(),
        })
    }

    /// Whether the socket is still right for an interface.
    pub fn fits(&self, interface: &Interface) -> bool {
        // Only IPv4 heartbeats have a fixed source.
        let source = |interface: &Interface| {
            interface
                .addresses
                .first()
                .map(|own| Some(*own).filter(IpAddr::is_ipv4))
        };
        self.interface.index == interface.index && source(&self.interface) == source(interface)
    }

    pub fn choose_witnesses(&mut self, peers: &BTreeSet<IpAddr>) {
        let near = peers
            .iter()
            .filter(|peer| self.interface.prefix_of(**peer).is_some());
        let routers = self.interface.routers.iter().take(WITNESSES);
        self.witnesses = routers.chain(near.take(WITNESSES)).copied().collect();
    }

    /// Advances the election by what has arrived.
    pub fn tick(&mut self, handle: &mut Handle, standing: Standing) -> Actions {
        self.election.standing = standing;
        self.socket
            .receive(|node, handicap, claim| self.election.receive(node, handicap, claim));
        let (probed, asked) = (take(&mut self.probed), take(&mut self.asked));
        let mut has_answered = |ip: &IpAddr| {
            matches!(
                handle.reachability(self.interface.index, *ip),
                Ok(Reachability::Confirmed)
            )
        };
        let answers = Answers {
            addresses: probed.iter().copied().filter(&mut has_answered).collect(),
            is_witnessed: asked.iter().any(has_answered),
        };
        execute(
            handle,
            probed
                .iter()
                .map(|ip| self.solicitation(*ip).forget())
                .collect(),
        );
        self.election.tick(&answers)
    }

    pub fn send(&mut self, handle: &mut Handle, announcer: Option<&Announcer>, actions: Actions) {
        self.socket
            .send(self.election.standing.as_holder, &actions.heartbeat);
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
        for witness in self.witnesses.iter().filter(|_| actions.needs_witness) {
            // The node's traffic uses these entries, so a valid one stays.
            requests.extend(match handle.reachability(self.interface.index, *witness) {
                Ok(Reachability::Confirmed | Reachability::Cached) => {
                    self.solicitation(*witness).unicast()
                }
                Ok(Reachability::Unknown) => self.solicitation(*witness).broadcast(),
                Ok(Reachability::Static) | Err(_) => continue,
            });
            self.asked.push(*witness);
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

fn open_socket(node: &str, interface: &Interface) -> Result<HeartbeatSocket, Problem> {
    HeartbeatSocket::open(node, interface.index, interface.addresses[0]).map_err(|error| {
        let remedy = if error.kind() == std::io::ErrorKind::PermissionDenied {
            "give the daemon CAP_NET_BIND_SERVICE".to_owned()
        } else {
            format!("stop the process that `ss -lunp sport = {PORT}` shows")
        };
        Problem::new(&interface.name, format!("this node announces no addresses there, because it cannot open UDP port {PORT}: {error}")).with_remedy(remedy)
    })
}

/// A failure is like a lost probe.
fn execute(handle: &mut Handle, requests: Vec<netlink::Request>) {
    if let Err(error) = handle.execute(requests)
        && !error.is_not_found()
    {
        debug!(%error, "cannot probe a neighbour");
    }
}
