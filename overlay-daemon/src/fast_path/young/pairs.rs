//! Tracks which pairs have templates, and when those templates have to be removed.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use netlink::conntrack::Connection;

use crate::fast_path::maps::Ends;
use crate::fast_path::obstacles::PairVerdict;

/// How long a verdict is valid. The programs ask for a new verdict a second before it expires.
pub(super) const VALIDITY: Duration = Duration::from_secs(2);
/// How long templates are kept after their verdict has expired. By then, the pair's last connection
/// has stopped being young (`TCP_YOUTH` in `bpf/fast_path/hand_over.h`).
const AFTERMATH: Duration = Duration::from_millis(300);
/// A third of the `max_entries` of the map `templates`, because a pair has up to three templates.
const MAX_PAIRS: usize = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Pair {
    /// The addresses and ports that the pair's connections share. The client's port is set to 0,
    /// both before and after NAT.
    pub connection: Connection,
    /// The links of the client's packets.
    pub ends: Ends,
}

impl Pair {
    pub fn new(mut connection: Connection, ends: Ends) -> Self {
        connection.original.source_port = 0;
        connection.reply.destination_port = 0;
        Self { connection, ends }
    }

    /// The index of the pod link at one end of the pair. At least one end is always a pod. If both
    /// are, this is the client's link.
    pub fn pod_link(&self) -> u32 {
        let Ends { from, to } = self.ends;
        if from.is_pod { from.index } else { to.index }
    }

    /// The address of the pod behind [`Self::pod_link`].
    pub fn pod_address(&self) -> IpAddr {
        let Connection {
            original, reply, ..
        } = self.connection;
        if self.ends.from.is_pod {
            original.source
        } else {
            reply.source
        }
    }
}

#[derive(Debug)]
struct Examination {
    /// `None` if the pair has an obstacle.
    verdict: Option<PairVerdict>,
    removal: Instant,
}

#[derive(Debug, Default)]
pub struct ExaminedPairs(HashMap<Pair, Examination>);

impl ExaminedPairs {
    pub fn has_room_for(&self, pair: &Pair) -> bool {
        self.0.len() < MAX_PAIRS || self.0.contains_key(pair)
    }

    pub fn verdict(&self, pair: &Pair) -> Option<PairVerdict> {
        self.0.get(pair)?.verdict
    }

    pub fn insert(&mut self, pair: Pair, verdict: Option<PairVerdict>, now: Instant) {
        let removal = now + VALIDITY + AFTERMATH;
        self.0.insert(pair, Examination { verdict, removal });
    }

    pub fn next_removal(&self) -> Option<Instant> {
        self.0.values().map(|known| known.removal).min()
    }

    /// Removes and returns the pairs whose verdict expired so long ago that none of their
    /// connections can still be young.
    pub fn take_expired(&mut self, now: Instant) -> Vec<Pair> {
        let expired = self.0.extract_if(|_, known| known.removal <= now);
        expired.map(|(pair, _)| pair).collect()
    }

    pub fn pairs(&self) -> impl Iterator<Item = &Pair> {
        self.0.keys()
    }
}

#[cfg(test)]
mod tests {
    use netlink::conntrack::Tuple;

    use super::*;
    use crate::fast_path::maps::End;

    fn pair(client_port: u16, server_port: u16) -> Pair {
        let original = Tuple {
            source: [10, 32, 1, 2].into(),
            source_port: client_port,
            destination: [10, 32, 2, 2].into(),
            destination_port: server_port,
        };
        let connection = Connection {
            protocol: 6,
            original,
            reply: original.reversed(),
        };
        let [from, to] = [(3, false), (9, true)].map(|(index, is_pod)| End { index, is_pod });
        Pair::new(connection, Ends { from, to })
    }

    #[test]
    fn a_pair_stays_until_its_last_connection_is_old() {
        let start = Instant::now();
        let mut pairs = ExaminedPairs::default();
        pairs.insert(pair(40_000, 80), None, start);
        pairs.insert(pair(40_001, 80), None, start + VALIDITY / 2);
        let removal = pairs.next_removal().unwrap();
        assert_eq!(removal, start + VALIDITY / 2 + VALIDITY + AFTERMATH);
        assert_eq!(pairs.take_expired(removal - AFTERMATH), []);
        assert_eq!(pairs.take_expired(removal), [pair(1, 80)]);
        assert_eq!(pair(1, 80).pod_link(), 9);
        assert_eq!(pair(1, 80).pod_address(), IpAddr::from([10, 32, 2, 2]));
    }

    #[test]
    fn a_full_list_still_renews_its_pairs() {
        let mut pairs = ExaminedPairs::default();
        for port in 0..MAX_PAIRS as u16 {
            pairs.insert(pair(1, port), None, Instant::now());
        }
        assert!(pairs.has_room_for(&pair(1, 0)));
        assert!(!pairs.has_room_for(&pair(1, u16::MAX)));
    }
}
