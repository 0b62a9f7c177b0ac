//! One-way probes: datagrams that get no reply. They reveal in which direction and in which address
//! family a path loses packets.
//!
//! Probe replies cannot show this: if one direction fails, neither node gets replies. Each node
//! therefore records when datagrams arrive from a peer's VXLAN device, for each address
//! family. `heddle cluster check` collects the results from all nodes.
//!
//! While a path works, the ordinary probes already test their own address family. One-way probes
//! are therefore only sent in the other family, the *second family*.
//!
//! On-demand tests would let any member flood the cluster, so these datagrams are sent at a
//! constant rate, and results in a large cluster can be minutes old. Pod traffic cannot replace
//! probes, because the kernel forwards it without involving the daemon.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::IpFamily;
use ipnetwork::IpNetwork;
use node_api::channel::Kind;
use node_api::status::Received;

use super::SMALL_PAYLOAD;
use super::opinion::{Opinion, SMALLEST};
use super::pace::Pace;
use crate::overlay::plan::{PeerPaths, Peers, changed_peers};

/// The minimum time between two datagrams of the second family on a path that works. Slightly more
/// than two intervals of probes.
pub(super) const SECOND_FAMILY_INTERVAL: Duration = Duration::from_millis(4200);
/// A family is lost after this number of missing datagrams.
const MAX_MISSING: u32 = 3;

/// The datagrams that accompany a probe.
#[derive(Clone, Copy, Debug)]
pub(super) enum OneWayRound {
    /// A small one for the family that the probe does not have.
    SecondFamily(Opinion),
    /// A small one for each family.
    All(Opinion),
}

/// Tracks when each peer's one-way probes last arrived.
#[derive(Debug)]
pub(super) struct OneWayProbes {
    /// By the address of the peer's VXLAN device.
    arrivals: BTreeMap<IpAddr, Arrivals>,
    /// The last arguments of [`OneWayProbes::set_peers`].
    peers: Arc<Peers>,
    own: Vec<IpAddr>,
    /// Times are stored as whole seconds since this instant, to save memory.
    start: Instant,
}

#[derive(Debug)]
struct Arrivals {
    /// When the last datagram arrived, or when the peer became known.
    last: u32,
    /// When a datagram last showed that large packets arrive, or when the peer became known.
    last_large: u32,
    /// Whether any datagram has arrived.
    is_tested: bool,
}

impl Arrivals {
    fn untested(now: u32) -> Self {
        Self {
            last: now,
            last_large: now,
            is_tested: false,
        }
    }
}

impl Default for OneWayProbes {
    fn default() -> Self {
        Self {
            arrivals: BTreeMap::new(),
            peers: Arc::default(),
            own: Vec::new(),
            start: Instant::now(),
        }
    }
}

impl OneWayProbes {
    /// Replaces the set of peers. `own` are the addresses of this node's VXLAN device. The results
    /// of unchanged peers are kept.
    pub(super) fn set_peers(&mut self, peers: &Arc<Peers>, own: &[IpAddr], now: Instant) {
        let now = self.seconds(now);
        let mut previous = std::mem::replace(&mut self.peers, Arc::clone(peers));
        // The addresses of the changed peers, before and after the change.
        let mut old = BTreeSet::new();
        let mut new = BTreeSet::new();
        if self.own != own {
            // The common address families of each peer can change, so all peers count as new.
            old.extend(self.arrivals.keys());
            self.own = own.to_vec();
            previous = Arc::default();
        }
        for change in changed_peers(&previous, peers) {
            old.extend(
                change
                    .old
                    .into_iter()
                    .flat_map(|paths| common_addresses(paths, own)),
            );
            new.extend(
                change
                    .new
                    .into_iter()
                    .flat_map(|paths| common_addresses(paths, own)),
            );
        }
        for address in old.difference(&new) {
            self.arrivals.remove(address);
        }
        for address in new {
            self.arrivals
                .entry(address)
                .or_insert(Arrivals::untested(now));
        }
    }

    /// Records an ordinary or one-way probe. Unknown senders are ignored.
    pub(super) fn record(&mut self, from: IpAddr, datagram: &[u8], now: Instant) {
        let now = self.seconds(now);
        // Decide whether the path carries large packets. A daemon measures the MTU itself, and
        // reports the result in the probe's opinion byte. A CLI command reports nothing, so its
        // probe only counts if it is large itself.
        let carries_large = match Opinion::of(datagram) {
            Opinion::Missing => datagram.len() > SMALL_PAYLOAD as usize,
            Opinion::Works | Opinion::Doubtful => true,
            Opinion::Test | Opinion::LosesLargePackets => false,
        };
        if let Some(arrivals) = self.arrivals.get_mut(&from) {
            arrivals.last = now;
            arrivals.is_tested = true;
            if carries_large {
                arrivals.last_large = now;
            }
        }
    }

    /// The IPv6 address of a peer's VXLAN device, if both nodes have both families.
    pub(super) fn second_address(&self, name: &str) -> Option<IpAddr> {
        common_addresses(self.peers.get(name)?, &self.own).nth(1)
    }

    /// Resets the second family of a peer that came back, giving it the same grace time as a new
    /// peer.
    pub(super) fn retest_second_family(&mut self, name: &str, now: Instant) {
        let now = self.seconds(now);
        if let Some(address) = self.second_address(name)
            && let Some(arrivals) = self.arrivals.get_mut(&address)
            // The one-way probe can overtake the probe that it accompanies.
            && arrivals.last + 1 < now
        {
            *arrivals = Arrivals::untested(now);
        }
    }

    /// Which packets arrive from an address. `None` if no peer has it, or if this node has no
    /// address of its family.
    pub(super) fn received(
        &self,
        from: IpAddr,
        pace: Pace,
        is_reachable: bool,
        now: Instant,
    ) -> Option<Received> {
        let arrivals = self.arrivals.get(&from)?;
        let now = self.seconds(now);
        let longest_gap = pace.gap() + SECOND_FAMILY_INTERVAL;
        // The longest expected time between two datagrams. A peer with doubts sends more often, and
        // in all families.
        let gap = if !arrivals.is_tested {
            pace.gap_in_doubt()
        } else if is_reachable {
            longest_gap
        } else {
            pace.gap()
        };
        // One second is added, because the times are rounded to seconds.
        let is_lost = |last: u32, gap: Duration| {
            u64::from(now.saturating_sub(last)) > (gap * MAX_MISSING).as_secs() + 1
        };
        Some(if is_lost(arrivals.last, gap) {
            Received::None
        } else if !arrivals.is_tested {
            Received::Untested
        } else if is_lost(arrivals.last_large, longest_gap) {
            Received::Small
        } else {
            Received::All
        })
    }

    /// The datagrams to a peer whose probes go to `probed`, with their destinations.
    pub(super) fn datagrams(
        &self,
        name: &str,
        probed: IpAddr,
        round: OneWayRound,
    ) -> Vec<(IpAddr, Vec<u8>)> {
        let (OneWayRound::SecondFamily(opinion) | OneWayRound::All(opinion)) = round;
        let includes_probed = !matches!(round, OneWayRound::SecondFamily(_));
        let paths = self.peers.get(name).into_iter();
        paths
            .flat_map(|paths| common_addresses(paths, &self.own))
            .filter(|to| includes_probed || *to != probed)
            // The id is 0, because these datagrams get no reply.
            .map(|to| (to, opinion.datagram(Kind::OneWayProbe, 0, to, SMALLEST)))
            .collect()
    }

    /// A time as whole seconds since `start`.
    fn seconds(&self, now: Instant) -> u32 {
        let seconds = now.saturating_duration_since(self.start).as_secs();
        u32::try_from(seconds).unwrap_or(u32::MAX)
    }
}

/// The addresses of a peer's VXLAN device, one for each address family that both nodes have.
fn common_addresses(paths: &PeerPaths, own: &[IpAddr]) -> impl Iterator<Item = IpAddr> {
    let is_own = |family: &IpFamily| own.iter().any(|own| IpFamily::of(*own) == *family);
    IpFamily::ALL
        .into_iter()
        .filter(is_own)
        .filter_map(|family| {
            let mut addresses = paths.cidrs().map(IpNetwork::network);
            addresses.find(|address| IpFamily::of(*address) == family)
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::overlay::plan::Path;

    const OWN: [IpAddr; 2] = [
        IpAddr::V4(std::net::Ipv4Addr::new(10, 32, 1, 0)),
        IpAddr::V6(std::net::Ipv6Addr::new(0xfd32, 0, 0, 1, 0, 0, 0, 0)),
    ];

    const V4: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 32, 3, 0));
    const V6: IpAddr = IpAddr::V6(std::net::Ipv6Addr::new(0xfd32, 0, 0, 3, 0, 0, 0, 0));

    fn peer() -> PeerPaths {
        let cidrs = ["10.32.3.0/24", "10.32.4.0/24", "fd32:0:0:3::/64"];
        let cidrs = cidrs.map(|cidr| (cidr.parse().expect("a CIDR"), Path::Vxlan));
        PeerPaths {
            paths: cidrs.into(),
            mtu: Some(1450),
            ..PeerPaths::default()
        }
    }

    fn probes(own: &[IpAddr], now: Instant) -> OneWayProbes {
        let mut probes = OneWayProbes::default();
        let peers = Arc::new(Peers::from([("n3".into(), peer().into())]));
        probes.set_peers(&peers, own, now);
        probes
    }

    #[test]
    fn datagrams_are_sent_by_each_common_family() {
        let sent = |own, round| {
            let datagrams = probes(own, Instant::now()).datagrams("n3", V4, round);
            let lengths = datagrams.into_iter().map(|(to, bytes)| (to, bytes.len()));
            lengths.collect::<Vec<_>>()
        };
        let all = OneWayRound::All(Opinion::Works);
        assert_eq!(sent(&OWN, all), [(V4, 14), (V6, 14)]);
        assert_eq!(
            sent(&OWN, OneWayRound::SecondFamily(Opinion::Works)),
            [(V6, 14)]
        );
        assert_eq!(sent(&OWN[1..], all), [(V6, 14)]);
        assert_eq!(sent(&[], all), []);
    }

    #[test]
    fn lost_datagrams_are_noticed_for_each_family_and_size() {
        let pace = Pace {
            peers: 1,
            has_gossip: true,
        };
        let datagram = |opinion: Opinion, size| opinion.datagram(Kind::OneWayProbe, 0, V4, size);
        for (large, small) in [
            (
                datagram(Opinion::Missing, 93),
                datagram(Opinion::Missing, 92),
            ),
            (
                datagram(Opinion::Works, 0),
                datagram(Opinion::LosesLargePackets, 0),
            ),
        ] {
            let start = Instant::now();
            let mut probes = probes(&OWN, start);
            let peers = Arc::clone(&probes.peers);
            let untested = probes.received(V4, pace, true, start);
            assert_eq!(untested, Some(Received::Untested));
            assert_eq!(probes.received(OWN[0], pace, true, start), None);
            let now = start + Duration::from_secs(30);
            let received =
                |probes: &OneWayProbes| [V4, V6].map(|from| probes.received(from, pace, true, now));
            probes.record(V4, &large, start);
            probes.record(V4, &small, now);
            // Unknown addresses are ignored.
            probes.record(OWN[0], &large, now);
            let expected = [Some(Received::Small), Some(Received::None)];
            assert_eq!(received(&probes), expected);
            probes.set_peers(&peers, &OWN, now);
            probes.record(V4, &large, now);
            probes.record(V6, &large, now);
            assert_eq!(received(&probes), [Some(Received::All); 2]);
            probes.set_peers(&peers, &OWN[1..], now);
            assert_eq!(received(&probes), [None, Some(Received::All)]);
            probes.set_peers(&Arc::default(), &OWN[1..], now);
            assert_eq!(received(&probes), [None; 2]);
        }
    }
}
