//! Datagrams without a reply, which show the direction and the address family in which a path loses packets.
//!
//! Replies to probes cannot show this: if one direction is interrupted, both nodes get none. Each node therefore sends datagrams from the
//! VXLAN device to that of the peer by each address family, alternately large and small ones, and the receiver records when they arrive.
//! `heddle cluster check` collects the results from all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnetwork::IpNetwork;
use node_api::channel::Kind;
use node_api::status::Received;

use super::{MAX_PROBES_PER_SECOND, SMALL_PAYLOAD, headers, payload};
use crate::overlay::plan::{PeerPaths, Peers, changed_peers};

/// In a small cluster, a peer sends three datagrams of each family within this time.
const MIN_TIMEOUT: Duration = Duration::from_secs(7);

/// The datagrams of all peers.
#[derive(Debug)]
pub(super) struct OneWayProbes {
    /// By the address of the peer's VXLAN device.
    arrivals: BTreeMap<IpAddr, Arrivals>,
    /// The last arguments of [`OneWayProbes::set_peers`].
    peers: Arc<Peers>,
    own: Vec<IpAddr>,
    /// Times are seconds since this one, which need less memory.
    start: Instant,
}

#[derive(Debug)]
struct Arrivals {
    /// The last datagram, or when the peer became known.
    last: u32,
    /// The last large one, or when the peer became known.
    last_large: u32,
    is_tested: bool,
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
    /// Replaces the set of peers. `own` are the addresses of this node's VXLAN device. The results of unchanged peers are kept.
    pub(super) fn set_peers(&mut self, peers: &Arc<Peers>, own: &[IpAddr], now: Instant) {
        let now = self.seconds(now);
        let mut previous = std::mem::replace(&mut self.peers, Arc::clone(peers));
        let (mut old, mut new) = (BTreeSet::new(), BTreeSet::new());
        if self.own != own {
            // The common address families of each peer can change.
            old.extend(self.arrivals.keys());
            (self.own, previous) = (own.to_vec(), Arc::default());
        }
        for change in changed_peers(&previous, peers) {
            old.extend(change.old.into_iter().flat_map(|paths| common(paths, own)));
            new.extend(change.new.into_iter().flat_map(|paths| common(paths, own)));
        }
        for address in old.difference(&new) {
            self.arrivals.remove(address);
        }
        for address in new {
            self.arrivals.entry(address).or_insert(Arrivals {
                last: now,
                last_large: now,
                is_tested: false,
            });
        }
    }

    /// Records a datagram. Those of unknown senders are ignored.
    pub(super) fn record(&mut self, from: IpAddr, length: usize, now: Instant) {
        let now = self.seconds(now);
        if let Some(arrivals) = self.arrivals.get_mut(&from) {
            arrivals.last = now;
            arrivals.is_tested = true;
            if length > SMALL_PAYLOAD as usize {
                arrivals.last_large = now;
            }
        }
    }

    /// Which packets arrive from an address. `None` if no peer has it, or if this node has no address of its family.
    pub(super) fn received(&self, from: IpAddr, now: Instant) -> Option<Received> {
        let arrivals = self.arrivals.get(&from)?;
        let now = self.seconds(now);
        // Each peer sends to as many nodes as this one.
        let peers = u32::try_from(self.peers.len()).unwrap_or(u32::MAX);
        let round = Duration::from_secs(1) / MAX_PROBES_PER_SECOND * peers;
        let timeout = MIN_TIMEOUT.max(round * 3).as_secs();
        let is_lost = |last: u32, timeout| u64::from(now.saturating_sub(last)) > timeout;
        Some(if is_lost(arrivals.last, timeout) {
            Received::None
        } else if !arrivals.is_tested {
            Received::Untested
        } else if is_lost(arrivals.last_large, timeout * 2) {
            Received::Small
        } else {
            Received::All
        })
    }

    fn seconds(&self, now: Instant) -> u32 {
        let seconds = now.saturating_duration_since(self.start).as_secs();
        u32::try_from(seconds).unwrap_or(u32::MAX)
    }
}

/// The datagrams to a peer, with their destinations. `own` are the addresses of this node's VXLAN device.
pub(super) fn datagrams(
    paths: &PeerPaths,
    own: &[IpAddr],
    is_small: bool,
) -> Vec<(IpAddr, Vec<u8>)> {
    let datagram = |address| {
        let small = headers(address) + SMALL_PAYLOAD;
        let size = paths.mtu.filter(|_| !is_small).unwrap_or(small);
        (address, payload(Kind::OneWayProbe, 0, address, size))
    };
    common(paths, own).map(datagram).collect()
}

/// The addresses of a peer's VXLAN device, one for each address family that both nodes have.
fn common(paths: &PeerPaths, own: &[IpAddr]) -> impl Iterator<Item = IpAddr> {
    let families = [true, false].into_iter();
    let families = families.filter(|is_ipv4| own.iter().any(|own| own.is_ipv4() == *is_ipv4));
    families.filter_map(|is_ipv4| {
        let mut addresses = paths.cidrs().map(IpNetwork::network);
        addresses.find(|address| address.is_ipv4() == is_ipv4)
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

    fn peer() -> PeerPaths {
        let cidrs = ["10.32.3.0/24", "10.32.4.0/24", "fd32:0:0:3::/64"];
        let cidrs = cidrs.map(|cidr| (cidr.parse().expect("a CIDR"), Path::Vxlan));
        PeerPaths {
            paths: cidrs.into(),
            mtu: Some(1450),
            ..PeerPaths::default()
        }
    }

    #[test]
    fn datagrams_are_sent_by_each_common_family() {
        let sent = |own, is_small| {
            let datagrams = datagrams(&peer(), own, is_small).into_iter();
            datagrams
                .map(|(to, bytes)| (to.to_string(), bytes.len()))
                .collect::<Vec<_>>()
        };
        let (v4, v6) = ("10.32.3.0".to_owned(), "fd32:0:0:3::".to_owned());
        assert_eq!(sent(&OWN, false), [(v4, 1422), (v6.clone(), 1402)]);
        assert_eq!(sent(&OWN[1..], true), [(v6, 64)]);
        assert_eq!(sent(&[], true), []);
    }

    #[test]
    fn lost_datagrams_are_noticed_for_each_family_and_size() {
        let mut probes = OneWayProbes::default();
        let start = Instant::now();
        let peers = Arc::new(Peers::from([("n3".into(), peer().into())]));
        probes.set_peers(&peers, &OWN, start);
        let [v4, v6] = ["10.32.3.0", "fd32:0:0:3::"].map(|ip| ip.parse().expect("an address"));
        assert_eq!(probes.received(v4, start), Some(Received::Untested));
        assert_eq!(probes.received(OWN[0], start), None);
        let mut now = start;
        for second in 0..30 {
            now = start + Duration::from_secs(second);
            probes.record(v4, 64 + usize::from(second < 10), now);
        }
        // The second address and unknown ones are ignored.
        probes.record(OWN[0], 64, now);
        assert_eq!(probes.received(v4, now), Some(Received::Small));
        assert_eq!(probes.received(v6, now), Some(Received::None));
        probes.set_peers(&peers, &OWN, now);
        probes.record(v4, 1422, now);
        probes.record(v6, 1402, now);
        for address in [v4, v6] {
            assert_eq!(probes.received(address, now), Some(Received::All));
        }
        probes.set_peers(&peers, &OWN[1..], now);
        assert_eq!(probes.received(v4, now), None);
        assert_eq!(probes.received(v6, now), Some(Received::All));
        probes.set_peers(&Arc::default(), &OWN[1..], now);
        assert_eq!(probes.received(v6, now), None);
    }
}
