//! Combines logged packets into sightings. A packet's log prefix identifies the rule that logged
//! it.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use ::flows::{Outcome, Sighting};
use jiff::Timestamp;
use netlink::nflog::{Headers, Packet};
use netlink::nft::Table;
use node_api::Guard;
use node_api::names::{POLICY_LOG_PREFIX, PORT_PROBE_SEQUENCE};
use node_host::tables::POLICY_TABLE;
use policy::isolation::{INTERNAL_NETWORK, NO_COMMON_NETWORK};

use super::FLOWS_TABLE;
use super::table::{ACCEPTED, DIRECT, TRANSLATED};

/// Packets are combined only within a window of this many milliseconds, because an address may be
/// reassigned to another pod while they are queued.
const PERIOD: i64 = 10;
/// A timestamp this far from now is assumed to come from a different clock. Some kernels report
/// such timestamps for packets from local sockets.
const MAX_AGE: Duration = Duration::from_secs(3600);

/// Collects the packets from one read.
pub(super) struct Collector {
    now: Timestamp,
    /// The index in `entries` of each group.
    positions: HashMap<GroupKey, usize>,
    entries: Vec<CombinedPackets>,
}

/// What combined packets have in common.
#[derive(PartialEq, Eq, Hash)]
struct GroupKey {
    client: IpAddr,
    server: IpAddr,
    protocol: u8,
    port: Option<u16>,
    prefix: &'static str,
    period: i64,
}

/// A group's packet count, with the headers and time of its last packet.
struct CombinedPackets {
    rule: LogRule,
    last: Headers,
    time: Timestamp,
    count: u64,
}

#[derive(Clone, Copy)]
struct LogRule {
    prefix: &'static str,
    outcome: Outcome,
    /// The table that stores the original destination.
    destinations: Option<Table>,
}

impl LogRule {
    /// The rule that logs with this prefix; `None` for the rules of other programs.
    fn with_prefix(wanted: &[u8]) -> Option<Self> {
        let fixed = [
            (DIRECT, Outcome::Allowed, None),
            (ACCEPTED, Outcome::Accepted, None),
            (TRANSLATED, Outcome::Allowed, Some(FLOWS_TABLE)),
            (POLICY_LOG_PREFIX, Outcome::Policy, Some(POLICY_TABLE)),
        ];
        // Guards and network isolation use their name as the log prefix.
        let guards = Guard::IN_TABLE
            .iter()
            .map(|guard| guard.name())
            .chain([NO_COMMON_NETWORK, INTERNAL_NETWORK])
            .map(|name| (name, Outcome::Guard(name), None));
        let mut all = fixed.into_iter().chain(guards);
        let (prefix, outcome, destinations) =
            all.find(|(prefix, ..)| prefix.as_bytes() == wanted)?;
        Some(Self {
            prefix,
            outcome,
            destinations,
        })
    }
}

impl Collector {
    /// `now` is used for packets that have no timestamp.
    pub fn new(now: Timestamp) -> Self {
        Self {
            now,
            positions: HashMap::new(),
            entries: Vec::new(),
        }
    }

    /// Counts a logged packet in its group. Ignores packets logged by other programs' rules, and
    /// allowed packets that open no connection, such as `heddle trace` probes.
    pub fn add(&mut self, packet: &Packet) {
        let mut headers = packet.headers;
        let Some(rule) = LogRule::with_prefix(packet.prefix) else {
            return;
        };
        if rule.outcome == Outcome::Allowed && !opens_connection(&headers) {
            return;
        }
        // Refusals always count, so that a scanner cannot hide them by posing as a probe.
        let is_allowed = matches!(rule.outcome, Outcome::Allowed | Outcome::Accepted);
        if is_allowed && headers.client_sequence == Some(PORT_PROBE_SEQUENCE) {
            return;
        }
        if rule.outcome == Outcome::Accepted {
            // This is the server's SYN-ACK, but sightings are oriented from client to server.
            std::mem::swap(&mut headers.source, &mut headers.destination);
            headers.port = headers.source_port;
        }
        let time = self.time_of(packet);
        let group = GroupKey {
            client: headers.source,
            server: headers.destination,
            protocol: headers.protocol,
            port: headers.port,
            prefix: rule.prefix,
            period: time.as_millisecond() / PERIOD,
        };
        // A new group goes at the end.
        let position = *self.positions.entry(group).or_insert(self.entries.len());
        let mut entry = CombinedPackets {
            rule,
            last: headers,
            time,
            count: 1,
        };
        match self.entries.get_mut(position) {
            Some(earlier) => {
                entry.count += earlier.count;
                *earlier = entry;
            }
            None => self.entries.push(entry),
        }
    }

    /// The packet's kernel timestamp. Falls back to the time of the read if the timestamp is
    /// missing, out of range or implausible.
    fn time_of(&self, packet: &Packet) -> Timestamp {
        packet
            .time
            .and_then(|time| Timestamp::UNIX_EPOCH.checked_add(time).ok())
            .filter(|time| self.now.duration_since(*time).unsigned_abs() < MAX_AGE)
            .unwrap_or(self.now)
    }

    /// Returns one sighting per group, sorted by time with the answers last. `original` looks up a
    /// packet's destination before NAT.
    pub fn finish(
        mut self,
        mut original: impl FnMut(Table, &Headers) -> Option<SocketAddr>,
    ) -> Vec<Sighting> {
        // An answer must follow its attempt, even if only one of them has a kernel timestamp.
        self.entries
            .sort_by_key(|entry| (entry.rule.outcome == Outcome::Accepted, entry.time));
        let mut sightings = Vec::with_capacity(self.entries.len());
        for entry in &self.entries {
            let last = &entry.last;
            sightings.push(Sighting {
                time: entry.time,
                client: last.source,
                server: last.destination,
                protocol: last.protocol,
                port: last.port,
                original: entry
                    .rule
                    .destinations
                    .and_then(|table| original(table, last)),
                outcome: entry.rule.outcome,
                count: entry.count,
            });
        }
        sightings
    }
}

/// Whether a packet opens a connection to a single host. Midstream TCP segments don't count: after
/// losing a connection's entry, conntrack treats whoever sends the next segment as the client.
fn opens_connection(packet: &Headers) -> bool {
    !packet.is_midstream
        && !packet.destination.is_multicast()
        && packet.destination != Ipv4Addr::BROADCAST
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000;

    fn packet(prefix: &'static str, number: u8, seconds: Option<u64>) -> Packet<'static> {
        let headers = Headers {
            source: [10, 0, 0, 2].into(),
            destination: [10, 0, 0, 3].into(),
            protocol: 6,
            port: Some(80),
            excerpt: Some([number; 16]),
            is_midstream: false,
            client_sequence: None,
            source_port: None,
        };
        Packet {
            bytes: &[],
            prefix: prefix.as_bytes(),
            time: seconds.map(Duration::from_secs),
            headers,
        }
    }

    /// The outcome, age and count of each sighting, and the number of the packet for which its
    /// destination was looked up.
    fn collect(packets: &[Packet]) -> Vec<(Outcome, i64, u64, Option<u16>)> {
        let now = Timestamp::from_second(NOW.cast_signed()).unwrap();
        let mut collector = Collector::new(now);
        packets.iter().for_each(|packet| collector.add(packet));
        let sightings =
            collector.finish(|_, last| Some((last.source, u16::from(last.excerpt?[0])).into()));
        let summary = |one: Sighting| {
            let age = now.duration_since(one.time).as_secs();
            (
                one.outcome,
                age,
                one.count,
                one.original.map(|original| original.port()),
            )
        };
        sightings.into_iter().map(summary).collect()
    }

    #[test]
    fn packets_of_one_rule_and_period_are_combined() {
        let packets = [
            packet(TRANSLATED, 1, None),
            packet(POLICY_LOG_PREFIX, 2, Some(NOW - 5)),
            packet(TRANSLATED, 3, None),
            packet(POLICY_LOG_PREFIX, 4, Some(17)),
            packet("vxlan_source", 5, None),
            packet("of another program", 6, None),
        ];
        let expected = [
            (Outcome::Policy, 5, 1, Some(2)),
            (Outcome::Allowed, 0, 2, Some(3)),
            (Outcome::Policy, 0, 1, Some(4)),
            (Outcome::Guard("vxlan_source"), 0, 1, None),
        ];
        assert_eq!(collect(&packets), expected);
    }

    #[test]
    fn port_probes_count_only_if_refused() {
        let prefixes = [DIRECT, TRANSLATED, ACCEPTED, POLICY_LOG_PREFIX];
        let mut packets = prefixes.map(|prefix| packet(prefix, 1, None));
        for packet in &mut packets {
            packet.headers.client_sequence = Some(PORT_PROBE_SEQUENCE);
        }
        assert_eq!(collect(&packets), [(Outcome::Policy, 0, 1, Some(1))]);
    }

    #[test]
    fn later_segments_count_only_if_refused() {
        let mut packets = [DIRECT, POLICY_LOG_PREFIX].map(|prefix| packet(prefix, 1, None));
        for packet in &mut packets {
            packet.headers.is_midstream = true;
        }
        assert_eq!(collect(&packets), [(Outcome::Policy, 0, 1, Some(1))]);
    }
}
