//! Path selection for all peers, without sockets or a clock. The number of probes per second is
//! bounded regardless of the number of peers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use gossip::transit::{self, is_private};
use gossip::{Lane, NodeId};
use ipnetwork::IpNetwork;
use itertools::Itertools;
use node_api::config::Config;
use node_api::status::RelayCause;
use node_api::view::is_host;

use super::message::LaneMessage;
use super::pair::{Pair, PathChoice, ProbeSize};
use super::punch::Candidates;
use crate::membership::sites::Transit;

/// The maximum number of pairs near a decision that get a round in one second.
const MAX_URGENT: usize = 64;
/// The maximum number of other pairs that get a round in one second.
const MAX_CALM: usize = 4;
/// The maximum number of hidden peers to which this node tries a direct path at the same time.
const MAX_ATTEMPTS: usize = 8;
/// How often a calm pair gets a round, and how often a hidden node asks each relay for its mapping.
const CALM_SECONDS: u64 = 20;
/// How often to request mappings while a pair is urgent.
const MAPPING_SECONDS: u64 = 5;
/// A mapping is forgotten after this number of requests without a reply.
const MAX_MAPPING_REQUESTS: u8 = 3;

pub(super) type PathChoices = BTreeMap<NodeId, PathChoice>;

/// A probe or a reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct LaneProbe {
    /// The other node.
    pub peer: NodeId,
    pub lane: Lane,
    pub size: ProbeSize,
    pub message: LaneMessage,
}

impl LaneProbe {
    /// The probes of a round with one peer, which all carry the same message.
    fn all(
        peer: NodeId,
        round: Vec<(Lane, ProbeSize)>,
        message: LaneMessage,
    ) -> impl Iterator<Item = Self> {
        round.into_iter().map(move |(lane, size)| Self {
            peer,
            lane,
            size,
            message,
        })
    }
}

/// The address and port that a hidden node's NAT router uses for its WireGuard packets to one
/// relay.
#[derive(Debug)]
struct Mapping {
    address: SocketAddr,
    /// The number of requests since the relay's last reply.
    unanswered_requests: u8,
}

/// The pairs of this node with all peers.
#[derive(Debug)]
pub(super) struct Paths {
    pub transit: Arc<Transit>,
    /// The underlay addresses of this node.
    pub local: Vec<IpAddr>,
    pairs: BTreeMap<NodeId, Pair>,
    /// Where each relay has seen this node.
    mappings: BTreeMap<NodeId, Mapping>,
    last_mapping_request: u64,
    /// For each lane, the time of the first probe since its last reply.
    unanswered: BTreeMap<Lane, u64>,
    cluster_cidrs: Vec<IpNetwork>,
    /// The UDP port of the direct WireGuard device.
    port: u16,
    /// The number of ticks, which are a second apart.
    now: u64,
}

impl Paths {
    pub fn new(config: &Config, stored: PathChoices) -> Self {
        Self {
            transit: Arc::default(),
            local: Vec::new(),
            pairs: stored
                .into_iter()
                .map(|(id, choice)| (id, choice.into()))
                .collect(),
            mappings: BTreeMap::new(),
            last_mapping_request: 0,
            unanswered: BTreeMap::new(),
            cluster_cidrs: config.cluster_cidrs.clone(),
            port: config.wireguard_port,
            now: 0,
        }
    }

    /// Replaces the nodes, and keeps the pairs of those that remain. `troubled` names the peers
    /// whose paths lose the overlay's probes.
    pub fn set_nodes(&mut self, transit: &Arc<Transit>, troubled: &BTreeSet<String>) {
        let mut former = std::mem::take(&mut self.pairs);
        for (name, node) in &transit.peers {
            let mut pair = former.remove(&node.id).unwrap_or_default();
            pair.configure(transit, *node);
            pair.choice.detour.is_troubled = troubled.contains(name);
            self.pairs.insert(node.id, pair);
        }
        // Only the lanes of the current relays matter.
        self.unanswered.retain(|lane, _| {
            transit
                .relays
                .keys()
                .any(|relay| Lane::through(*relay) == *lane)
        });
        self.transit = Arc::clone(transit);
    }

    /// Lets new pairs of hidden nodes start on a direct tunnel that already works, instead of on a
    /// relay. Call this before [`Self::set_nodes`]. `endpoints` are those tunnels' by name.
    pub fn adopt_tunnels(&mut self, transit: &Transit, endpoints: &BTreeMap<Arc<str>, SocketAddr>) {
        for (name, endpoint) in endpoints {
            let peer = transit.peers.get(&**name);
            if let Some(peer) = peer.filter(|peer| transit.are_both_hidden(**peer)) {
                let choice = &mut self.pairs.entry(peer.id).or_default().choice;
                if *choice == PathChoice::default() {
                    *choice = PathChoice::at_own_address(*endpoint);
                }
            }
        }
    }

    /// Resets the state of the peers in `names`, so that they have no relay and are not probed
    /// until the next [`Self::set_nodes`].
    pub fn reset_pairs<'a>(&mut self, names: impl Iterator<Item = &'a str>) {
        for node in names.filter_map(|name| self.transit.peers.get(name)) {
            self.pairs.insert(node.id, Pair::default());
        }
    }

    /// Ends the rounds of the last second, and begins the next ones. Returns the probes to send.
    pub fn tick(&mut self) -> Vec<LaneProbe> {
        self.now += 1;
        let own = self.candidates();
        self.end_rounds(own);
        self.mark_silent_relays();
        for pair in self.pairs.values_mut() {
            pair.note_own_message(own, self.now);
        }
        let has_urgent = self
            .pairs
            .values()
            .any(|pair| pair.is_watched(self.now) && pair.is_urgent(self.now));
        let mut probes = self.begin_rounds(own);
        // No direct path can be tried without a mapping, so a missing one is requested each second.
        let mapping_interval = if own.mapped.is_none() {
            1
        } else if has_urgent {
            MAPPING_SECONDS
        } else {
            CALM_SECONDS
        };
        if self.last_mapping_request + mapping_interval <= self.now {
            probes.extend(self.request_mappings(own));
        }
        probes
    }

    /// Ends the running rounds, and lets their pairs try a direct path, at most [`MAX_ATTEMPTS`] at
    /// a time.
    fn end_rounds(&mut self, own: Candidates) {
        let mut attempts = self
            .pairs
            .values()
            .filter(|pair| pair.is_attempting() && pair.has_working_relay)
            .count();
        for pair in self.pairs.values_mut() {
            let was_attempting = pair.is_attempting();
            let had_round = pair.end_round(self.now);
            if had_round && (was_attempting || attempts < MAX_ATTEMPTS) {
                pair.attempt(own, self.port, self.now);
                if !was_attempting && pair.is_attempting() {
                    attempts += 1;
                }
            }
        }
    }

    /// If a relay's lane has had no reply for more than a second, marks the relay as failed in
    /// every pair that uses it. One pair's probes thus reveal the failure for all.
    fn mark_silent_relays(&mut self) {
        for pair in self.pairs.values_mut() {
            let Some(relay) = pair.choice.detour.relay else {
                continue;
            };
            let unanswered_since = self.unanswered.get(&Lane::through(relay));
            if unanswered_since.is_some_and(|since| since + 1 < self.now) {
                pair.has_working_relay = false;
            }
        }
    }

    /// Begins the rounds of the urgent pairs, and of the calm ones that are due. Those that have
    /// waited longest are first. Returns their probes.
    fn begin_rounds(&mut self, own: Candidates) -> Vec<LaneProbe> {
        let now = self.now;
        let watched = self
            .pairs
            .iter_mut()
            .filter(|(_, pair)| pair.is_watched(now));
        let (urgent, calm): (Vec<_>, Vec<_>) = watched
            .sorted_by_key(|(_, pair)| pair.last_round)
            .partition(|(_, pair)| pair.is_urgent(now));
        let due_calm = calm
            .into_iter()
            .take_while(|(_, pair)| pair.last_round + CALM_SECONDS <= now)
            .take(MAX_CALM);
        let mut probes = Vec::new();
        for (&peer, pair) in urgent.into_iter().take(MAX_URGENT).chain(due_calm) {
            let round = pair.begin_round(now);
            probes.extend(LaneProbe::all(peer, round, pair.message(own)));
        }
        for probe in &probes {
            self.unanswered.entry(probe.lane).or_insert(now);
        }
        probes
    }

    /// Tests the paths to peers that missed an overlay probe, and all paths that share a relay with
    /// them. The rounds end at the next tick.
    pub fn raise_doubts(&mut self, peers: &BTreeSet<NodeId>) -> Vec<LaneProbe> {
        let own = self.candidates();
        let relay_of = |pair: &Pair| {
            let detour = pair.choice.detour;
            detour.relay.filter(|_| detour.is_relayed)
        };
        // A doubted peer can be a relay itself, or be reached through one.
        let mut nodes = peers.clone();
        nodes.extend(peers.iter().filter_map(|id| relay_of(self.pairs.get(id)?)));
        let concerned = self.pairs.iter_mut().filter(|(id, pair)| {
            let has_doubted_relay = relay_of(pair).is_some_and(|relay| nodes.contains(&relay));
            pair.is_watched(self.now) && (peers.contains(id) || has_doubted_relay)
        });
        let mut probes = Vec::new();
        for (&peer, pair) in concerned.take(MAX_URGENT) {
            let round = pair.raise_doubt(self.now);
            probes.extend(LaneProbe::all(peer, round, pair.message(own)));
        }
        probes
    }

    /// Forgets mappings that relays have stopped confirming. Returns a probe for each relay, whose
    /// reply reports the mapping. Returns none unless this node and some peer are both hidden.
    fn request_mappings(&mut self, own: Candidates) -> Vec<LaneProbe> {
        self.last_mapping_request = self.now;
        for mapping in self.mappings.values_mut() {
            mapping.unanswered_requests += 1;
        }
        self.mappings
            .retain(|_, mapping| mapping.unanswered_requests <= MAX_MAPPING_REQUESTS);
        let mut peers = self.transit.peers.values();
        if !peers.any(|peer| self.transit.are_both_hidden(*peer)) {
            return Vec::new();
        }
        let request = |&peer| {
            Some(LaneProbe {
                peer,
                lane: Lane::DIRECT,
                size: ProbeSize::Small,
                message: self.pairs.get(&peer)?.message(own),
            })
        };
        self.transit.relays.keys().filter_map(request).collect()
    }

    /// Records the probe of a peer, and returns the message for the reply; `None` if the peer is
    /// unknown.
    pub fn answer_probe(&mut self, probe: LaneProbe) -> Option<LaneMessage> {
        let own = self.candidates();
        let pair = self.record_message(probe)?;
        Some(pair.message(own))
    }

    /// Records the reply to a probe, and the mapping of this node if a relay reports it.
    pub fn record_reply(&mut self, reply: LaneProbe) {
        let Some(pair) = self.record_message(reply) else {
            return;
        };
        pair.record_reply(reply.lane, reply.size);
        self.unanswered.remove(&reply.lane);
        if let Some(seen) = reply.message.seen
            && reply.lane == Lane::DIRECT
            && self.transit.relays.contains_key(&reply.peer)
        {
            self.mappings.insert(
                reply.peer,
                Mapping {
                    address: seen,
                    unanswered_requests: 0,
                },
            );
        }
    }

    /// Passes the message of a probe or a reply to the pair of its sender, and returns that pair.
    /// Candidates outside the underlay are removed: a tunnel whose endpoint is behind a tunnel
    /// would carry only small packets.
    fn record_message(&mut self, probe: LaneProbe) -> Option<&mut Pair> {
        let mut message = probe.message;
        let Candidates { local, mapped, .. } = &mut message.candidates;
        for address in local {
            *address = address.filter(|ip| self.is_underlay(*ip));
        }
        *mapped = mapped.filter(|address| self.is_underlay(address.ip()));
        let pair = self.pairs.get_mut(&probe.peer)?;
        pair.record_message(probe.lane, message, self.port, self.now);
        Some(pair)
    }

    /// Whether `ip` could be a host's underlay address.
    fn is_underlay(&self, ip: IpAddr) -> bool {
        let mut overlay_ranges = self.cluster_cidrs.iter().chain([&transit::PREFIX]);
        is_host(ip) && !overlay_ranges.any(|range| range.contains(ip))
    }

    /// The addresses at which a hidden peer may reach this node directly.
    fn candidates(&self) -> Candidates {
        let seen = || self.mappings.values().map(|mapping| mapping.address);
        // A relay in this node's site sees its private address, so a public one is preferred, and
        // then IPv4.
        let mapped = seen().min_by_key(|address| (is_private(address.ip()), address.is_ipv6()));
        // If two relays see different ports at the same address, the router would pick yet another
        // port for a peer.
        let is_random = mapped
            .is_some_and(|mapped| seen().any(|other| other.ip() == mapped.ip() && other != mapped));
        let ipv4 = self.local.iter().copied().find(IpAddr::is_ipv4);
        let ipv6 = self.local.iter().copied().find(IpAddr::is_ipv6);
        Candidates {
            local: [ipv4, ipv6],
            mapped,
            is_random,
        }
    }

    /// The choices of the pairs that have a relay or a stage. All other peers use their ordinary
    /// direct path.
    pub fn choices(&self) -> PathChoices {
        let choices = self.pairs.iter().map(|(id, pair)| (*id, pair.choice));
        choices
            .filter(|(_, choice)| choice.detour.relay.is_some() || choice.stage.is_some())
            .collect()
    }

    /// The lanes of the relayed peers, for gossip. While no relay answers, gossip tries the direct
    /// path, the only way to learn a relay's new key. Two hidden nodes have no direct path, so they
    /// keep their lane.
    pub fn lanes(&self) -> BTreeMap<NodeId, Lane> {
        let working = self
            .relayed()
            .filter(|(_, pair)| pair.has_working_relay || pair.are_both_hidden);
        working
            .filter_map(|(id, pair)| Some((*id, Lane::through(pair.choice.detour.relay?))))
            .collect()
    }

    /// Why each relayed peer is not reached directly.
    pub fn causes(&self) -> BTreeMap<NodeId, RelayCause> {
        let is_random = self.candidates().is_random;
        let cause = |pair: &Pair| match pair.cause {
            RelayCause::Nat if is_random => RelayCause::RandomNat,
            cause => cause,
        };
        self.relayed()
            .map(|(id, pair)| (*id, cause(pair)))
            .collect()
    }

    fn relayed(&self) -> impl Iterator<Item = (&NodeId, &Pair)> {
        self.pairs
            .iter()
            .filter(|(_, pair)| pair.choice.detour.is_relayed)
    }
}
