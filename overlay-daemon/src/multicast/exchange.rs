//! The state machine that exchanges group memberships with peers. It does no I/O.
//!
//! After a change, a node sends its groups to all peers, then repeats them at growing intervals
//! instead of waiting for acknowledgements. Peers without multicast ignore the datagrams and send
//! none, so they get no multicast traffic.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use base::Backoff;
use tokio::time::Instant;

use super::forwarding::Interests;
use super::message::{GroupMessage, Interest};

const FIRST_INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_secs(32);
/// How long the groups of a silent peer are kept. The pods of a node keep listening while its
/// daemon is stopped, so its groups are kept for much longer than a restart takes.
const LIFETIME: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(super) struct Exchange {
    /// The groups of this node; `None` until the bridge has been read.
    own: Option<Interest>,
    /// The peers by overlay address: the first address of the pod CIDR, which is assigned to the
    /// peer's VXLAN device.
    peers: BTreeMap<IpAddr, PeerSchedule>,
    interests: Interests,
    /// When each interest is forgotten.
    deadlines: BTreeMap<IpAddr, Instant>,
    /// Whether `interests` has changed since [`Self::take_change`].
    has_changed: bool,
}

/// The schedule for sending our groups to one peer.
#[derive(Debug)]
struct PeerSchedule {
    /// The peer's underlay address.
    endpoint: IpAddr,
    has_answered: bool,
    /// When the next datagram is due.
    next: Instant,
    /// The time from the next datagram to the one after it.
    interval: Backoff,
}

impl Exchange {
    pub fn interests(&self) -> &Interests {
        &self.interests
    }

    /// Whether the interests of the peers have changed since the last call.
    pub fn take_change(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// Takes over the previous daemon's view of the peers' interests until they answer.
    pub fn adopt(&mut self, interests: Interests, now: Instant) {
        for (endpoint, interest) in interests {
            self.interests.entry(endpoint).or_insert(interest);
            self.deadlines.entry(endpoint).or_insert(now + LIFETIME);
        }
    }

    /// Sets the groups of this node. After a change, a datagram to each peer is due.
    pub fn set_own(&mut self, interest: Interest, now: Instant) {
        if self.own.as_ref() != Some(&interest) {
            self.own = Some(interest);
            for peer in self.peers.values_mut() {
                peer.next = now;
                peer.interval.reset();
            }
        }
    }

    /// Replaces the peers with `peers`, which maps overlay to underlay addresses. Schedules an
    /// immediate datagram to each new or moved peer.
    pub fn set_peers(&mut self, peers: &BTreeMap<IpAddr, IpAddr>, now: Instant) {
        self.peers
            .retain(|address, peer| peers.get(address) == Some(&peer.endpoint));
        for (address, endpoint) in peers {
            self.peers.entry(*address).or_insert(PeerSchedule {
                endpoint: *endpoint,
                has_answered: false,
                next: now,
                interval: Backoff::new(FIRST_INTERVAL, MAX_INTERVAL),
            });
        }
    }

    /// Forgets the groups of each node that has gone silent, or for whose underlay address
    /// `is_member` returns false.
    pub fn expire(&mut self, is_member: impl Fn(&IpAddr) -> bool, now: Instant) {
        self.deadlines.retain(|endpoint, deadline| {
            let is_kept = *deadline > now && is_member(endpoint);
            if !is_kept {
                let removed = self.interests.remove(endpoint);
                self.has_changed |= removed.is_some();
            }
            is_kept
        });
    }

    /// Records a message from the peer with overlay address `from`. Unknown senders are ignored.
    pub fn receive(&mut self, from: IpAddr, message: GroupMessage, now: Instant) {
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        peer.has_answered = true;
        if message.wants_reply {
            peer.next = now;
        }
        self.deadlines.insert(peer.endpoint, now + LIFETIME);
        if self.interests.get(&peer.endpoint) != Some(&message.interest) {
            self.interests.insert(peer.endpoint, message.interest);
            self.has_changed = true;
        }
    }

    /// Returns the datagrams that are due, with their destinations, and schedules their repetition.
    pub fn take_due_datagrams(&mut self, now: Instant) -> Vec<(IpAddr, Vec<u8>)> {
        let Some(own) = &self.own else {
            return Vec::new();
        };
        let mut datagrams = Vec::new();
        for (address, peer) in &mut self.peers {
            if peer.next > now {
                continue;
            }
            peer.next = now + peer.interval.advance();
            let message = GroupMessage {
                interest: own.clone(),
                wants_reply: !peer.has_answered,
            };
            datagrams.push((*address, message.encode()));
        }
        datagrams
    }

    /// When the next datagram is due; `None` without peers, and until the groups of this node are
    /// known.
    pub fn next_datagram(&self) -> Option<Instant> {
        self.own.as_ref()?;
        self.peers.values().map(|peer| peer.next).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(n: u8) -> IpAddr {
        [10, 32, n, 0].into()
    }

    fn endpoint(n: u8) -> IpAddr {
        [192, 0, 2, n].into()
    }

    fn group(n: u8) -> Interest {
        Interest::of([[239, 0, 0, n].into()].into())
    }

    fn node(own: u8, peer: u8, now: Instant) -> Exchange {
        let mut node = Exchange::default();
        node.set_peers(&[(address(peer), endpoint(peer))].into(), now);
        node.set_own(group(own), now);
        node
    }

    /// Returns the number of datagrams.
    fn deliver(from: (&mut Exchange, u8), to: &mut Exchange, now: Instant) -> usize {
        let datagrams = from.0.take_due_datagrams(now);
        for (_, bytes) in &datagrams {
            to.receive(address(from.1), GroupMessage::decode(bytes).unwrap(), now);
        }
        datagrams.len()
    }

    #[test]
    fn lost_datagram_is_repeated_and_a_restarted_node_gets_one_reply() {
        let start = Instant::now();
        let (mut a, mut b) = (node(1, 2, start), node(2, 1, start));
        assert_eq!(a.take_due_datagrams(start).len(), 1);
        let now = a.next_datagram().unwrap();
        deliver((&mut a, 1), &mut b, now);
        assert_eq!(b.interests()[&endpoint(1)], group(1));

        b = node(2, 1, now);
        assert_eq!(deliver((&mut b, 2), &mut a, now), 1);
        assert_eq!(deliver((&mut a, 1), &mut b, now), 1);
        assert_eq!(deliver((&mut b, 2), &mut a, now), 0);
        assert_eq!(b.interests()[&endpoint(1)], group(1));
    }

    #[test]
    fn only_members_that_are_not_silent_have_groups() {
        let now = Instant::now();
        let mut a = node(1, 2, now);
        a.adopt([2, 3].map(|n| (endpoint(n), group(n))).into(), now);
        deliver((&mut node(4, 1, now), 4), &mut a, now);
        a.expire(|_| true, now);
        assert!(a.interests().len() == 2 && !a.take_change());
        a.expire(|ip| *ip == endpoint(2), now);
        assert!(a.interests().len() == 1 && a.take_change());
        a.expire(|_| true, now + LIFETIME);
        assert!(a.interests().is_empty());
    }
}
