//! The paths to all peers, without sockets or a clock. The number of probes in a second does not depend on the number of peers.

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

use super::message::Message;
use super::pair::{Choice, Pair, Size};
use super::punch::Candidates;
use crate::membership::sites::Transit;

/// The pairs that get a round in one second: those near a decision, and others.
const MAX_URGENT: usize = 64;
const MAX_CALM: usize = 4;
const MAX_ATTEMPTS: usize = 8;
/// The interval of the rounds of a pair that is not urgent, and at which a hidden node asks each relay for its mapping.
const CALM_SECONDS: u64 = 20;
/// The interval of those requests while a pair is urgent.
const MAPPING_SECONDS: u64 = 5;
/// A mapping is forgotten after this number of requests without a reply.
const MAX_MAPPING_REQUESTS: u8 = 3;

pub(super) type Choices = BTreeMap<NodeId, Choice>;

/// A probe or a reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct Probe {
    /// The other node.
    pub peer: NodeId,
    pub lane: Lane,
    pub size: Size,
    pub message: Message,
}

impl Probe {
    fn all(peer: NodeId, round: Vec<(Lane, Size)>, message: Message) -> impl Iterator<Item = Self> {
        round.into_iter().map(move |(lane, size)| Self {
            peer,
            lane,
            size,
            message,
        })
    }
}

#[derive(Debug)]
pub(super) struct Paths {
    pub transit: Arc<Transit>,
    /// The underlay addresses of this node.
    pub local: Vec<IpAddr>,
    pairs: BTreeMap<NodeId, Pair>,
    /// Where each relay has seen this node, and the number of requests since.
    mappings: BTreeMap<NodeId, (SocketAddr, u8)>,
    last_mapping_request: u64,
    /// For each lane, the time of the first probe since its last reply.
    unanswered: BTreeMap<Lane, u64>,
    cluster_cidrs: Vec<IpNetwork>,
    port: u16,
    /// In seconds.
    now: u64,
}

impl Paths {
    pub fn new(config: &Config, stored: Choices) -> Self {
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

    pub fn set_nodes(&mut self, transit: &Arc<Transit>, troubled: &BTreeSet<String>) {
        let mut former = std::mem::take(&mut self.pairs);
        for (name, node) in &transit.peers {
            let mut pair = former.remove(&node.id).unwrap_or_default();
            pair.configure(transit, *node);
            pair.choice.detour.is_troubled = troubled.contains(name);
            self.pairs.insert(node.id, pair);
        }
        self.unanswered.retain(|lane, _| {
            transit
                .relays
                .keys()
                .any(|relay| Lane::through(*relay) == *lane)
        });
        self.transit = Arc::clone(transit);
    }

    /// Ends the rounds of the last second, and begins the next ones.
    pub fn tick(&mut self) -> Vec<Probe> {
        self.now += 1;
        let now = self.now;
        let own = self.candidates();
        let mut attempts = self
            .pairs
            .values()
            .filter(|pair| pair.is_attempting() && pair.has_working_relay)
            .count();
        for pair in self.pairs.values_mut() {
            let was_attempting = pair.is_attempting();
            if pair.end_round(now) && (was_attempting || attempts < MAX_ATTEMPTS) {
                pair.attempt(own, self.port, now);
                attempts += usize::from(!was_attempting && pair.is_attempting());
            }
        }
        // One pair's probes reveal a failed relay for all.
        let is_silent = |relay: NodeId| {
            self.unanswered
                .get(&Lane::through(relay))
                .is_some_and(|since| since + 1 < now)
        };
        for pair in self.pairs.values_mut() {
            pair.has_working_relay &= !pair.choice.detour.relay.is_some_and(is_silent);
            pair.note_own_message(own, now);
        }
        let watched = self
            .pairs
            .iter_mut()
            .filter(|(_, pair)| pair.is_watched(now));
        let (urgent, calm): (Vec<_>, Vec<_>) = watched
            .sorted_by_key(|(_, pair)| pair.last_round)
            .partition(|(_, pair)| pair.is_urgent(now));
        let has_urgent = !urgent.is_empty();
        let calm = calm
            .into_iter()
            .take_while(|(_, pair)| pair.last_round + CALM_SECONDS <= now)
            .take(MAX_CALM);
        let mut probes = Vec::new();
        for (&peer, pair) in urgent.into_iter().take(MAX_URGENT).chain(calm) {
            let round = pair.begin_round(now);
            probes.extend(Probe::all(peer, round, pair.message(own)));
        }
        for probe in &probes {
            self.unanswered.entry(probe.lane).or_insert(now);
        }
        let interval = match own.mapped {
            None => 1,
            Some(_) if has_urgent => MAPPING_SECONDS,
            Some(_) => CALM_SECONDS,
        };
        if self.last_mapping_request + interval <= now {
            probes.extend(self.request_mappings(own));
        }
        probes
    }

    /// Tests the paths to peers that have missed a probe of the overlay, and all paths that have a relay in common with those. The
    /// rounds end with the next tick.
    pub fn raise_doubts(&mut self, peers: &BTreeSet<NodeId>) -> Vec<Probe> {
        let own = self.candidates();
        let relay_of = |pair: &Pair| {
            let detour = pair.choice.detour;
            detour.relay.filter(|_| detour.is_relayed)
        };
        let mut nodes = peers.clone();
        nodes.extend(peers.iter().filter_map(|id| relay_of(self.pairs.get(id)?)));
        let concerned = self.pairs.iter_mut().filter(|(id, pair)| {
            let has_doubted_relay = relay_of(pair).is_some_and(|relay| nodes.contains(&relay));
            pair.is_watched(self.now) && (peers.contains(id) || has_doubted_relay)
        });
        let mut probes = Vec::new();
        for (&peer, pair) in concerned.take(MAX_URGENT) {
            let round = pair.raise_doubt(self.now);
            probes.extend(Probe::all(peer, round, pair.message(own)));
        }
        probes
    }

    fn request_mappings(&mut self, own: Candidates) -> Vec<Probe> {
        self.last_mapping_request = self.now;
        self.mappings.retain(|_, (_, requests)| {
            *requests += 1;
            *requests <= MAX_MAPPING_REQUESTS
        });
        let mut peers = self.transit.peers.values();
        if !peers.any(|peer| self.transit.are_both_hidden(*peer)) {
            return Vec::new();
        }
        let request = |&peer| {
            Some(Probe {
                peer,
                lane: Lane::DIRECT,
                size: Size::Small,
                message: self.pairs.get(&peer)?.message(own),
            })
        };
        self.transit.relays.keys().filter_map(request).collect()
    }

    /// Returns the reply.
    pub fn probed(&mut self, probe: Probe) -> Option<Message> {
        let own = self.candidates();
        Some(self.heard(probe)?.message(own))
    }

    pub fn answered(&mut self, reply: Probe) {
        let Some(pair) = self.heard(reply) else {
            return;
        };
        pair.answered(reply.lane, reply.size);
        self.unanswered.remove(&reply.lane);
        if let Some(seen) = reply.message.seen
            && reply.lane == Lane::DIRECT
            && self.transit.relays.contains_key(&reply.peer)
        {
            self.mappings.insert(reply.peer, (seen, 0));
        }
    }

    fn heard(
        &mut self,
        Probe {
            peer,
            lane,
            mut message,
            ..
        }: Probe,
    ) -> Option<&mut Pair> {
        // A tunnel whose endpoint is behind a tunnel would carry only small packets.
        let is_underlay = |ip: IpAddr| {
            is_host(ip)
                && !self
                    .cluster_cidrs
                    .iter()
                    .chain([&transit::PREFIX])
                    .any(|range| range.contains(ip))
        };
        let Candidates { local, mapped, .. } = &mut message.candidates;
        *local = local.map(|ip| ip.filter(|ip| is_underlay(*ip)));
        mapped.take_if(|address| !is_underlay(address.ip()));
        let pair = self.pairs.get_mut(&peer)?;
        pair.heard(lane, message, self.port, self.now);
        Some(pair)
    }

    fn candidates(&self) -> Candidates {
        let seen = || self.mappings.values().map(|(address, _)| *address);
        // A relay in this node's site sees its private address.
        let mapped = seen().min_by_key(|address| (is_private(address.ip()), address.is_ipv6()));
        Candidates {
            local: [IpAddr::is_ipv4, IpAddr::is_ipv6]
                .map(|is_of_family| self.local.iter().copied().find(is_of_family)),
            mapped,
            is_random: mapped.is_some_and(|mapped| {
                seen().any(|other| other.ip() == mapped.ip() && other != mapped)
            }),
        }
    }

    pub fn choices(&self) -> Choices {
        let choices = self.pairs.iter().map(|(id, pair)| (*id, pair.choice));
        choices
            .filter(|(_, choice)| choice.detour.relay.is_some() || choice.stage.is_some())
            .collect()
    }

    /// The lanes for gossip. While no relay answers, gossip tries the direct way: only there can a node learn a relay's new key.
    pub fn lanes(&self) -> BTreeMap<NodeId, Lane> {
        let working = self
            .relayed()
            .filter(|(_, pair)| pair.has_working_relay || pair.are_both_hidden);
        working
            .filter_map(|(id, pair)| Some((*id, Lane::through(pair.choice.detour.relay?))))
            .collect()
    }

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
