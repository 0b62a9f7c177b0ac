//! Writes the map `templates` and the variable `youth` of `bpf/fast_path/young_maps.h`.

use std::time::Instant;

use aya::maps::{Array, HashMap, Map, MapData, MapError};
use ipnetwork::IpNetwork;
use tracing::debug;

use super::pairs::{ExaminedPairs, Pair, VALIDITY};
use super::sweeper::{Sweep, Sweeper};
use crate::fast_path::layout::{pair, template, way, youth};
use crate::fast_path::maps::{Flow, FlowEntry, Mode, NO_FLAGS};
use crate::fast_path::obstacles::PairVerdict;
use crate::system::clocks::monotonic_time;

pub struct Templates {
    map: HashMap<MapData, [u8; pair::SIZE], [u8; template::SIZE]>,
    youth: Array<MapData, [u8; youth::SIZE]>,
    sweeper: Sweeper,
    /// See the field of the same name in [`crate::fast_path::maps::FlowTable`].
    encrypted_cidrs: Vec<IpNetwork>,
    pub examined: ExaminedPairs,
    generation: u32,
    bridge: u32,
    has_untracked: bool,
    /// Whether the daemon is exiting.
    is_closed: bool,
}

impl Templates {
    pub fn new(
        map: Map,
        youth: Map,
        sweeper: Sweeper,
        encrypted_cidrs: Vec<IpNetwork>,
    ) -> Result<Self, MapError> {
        Ok(Self {
            map: map.try_into()?,
            youth: youth.try_into()?,
            sweeper,
            encrypted_cidrs,
            examined: ExaminedPairs::default(),
            generation: 0,
            bridge: 0,
            has_untracked: false,
            is_closed: false,
        })
    }

    /// Replaces a pair's templates with new ones that have no cached paths yet. If `verdict` is
    /// `None`, the templates don't permit forwarding. Their only purpose is then to keep the
    /// programs from reporting the pair again at once.
    pub fn write(&mut self, pair: Pair, verdict: Option<PairVerdict>) -> Result<(), MapError> {
        if self.is_closed {
            return Ok(());
        }
        if let Some(verdict) = verdict {
            self.bridge = verdict.bridge;
            self.has_untracked |= verdict.is_untracked;
            self.write_youth()?;
        }
        self.examined.insert(pair, verdict, Instant::now());
        // The programs compare this time with the same monotonic clock.
        let until = (monotonic_time() + VALIDITY).as_nanos() as u64;
        let flows = Flow::of(&pair.connection);
        // The programs look up the client's template first. Write it last, so that the server's
        // template already exists by then.
        for (direction, key) in keys(&pair).iter().enumerate().rev() {
            let mut way = FlowEntry::new(
                &flows[direction],
                &flows[1 - direction],
                &self.encrypted_cidrs,
            );
            let mut bytes = [0; template::SIZE];
            bytes[..size_of_val(&until)].copy_from_slice(&until.to_ne_bytes());
            if let Some(verdict) = verdict {
                way = way.in_mode(Mode::Fast(verdict.offload.forwarding), direction);
                bytes[template::IS_UNTRACKED] = verdict.is_untracked.into();
                bytes[template::ENTERS_POD] = verdict.enters_pod[direction].into();
            }
            bytes[template::WAY..].copy_from_slice(way.bytes());
            self.map.insert(key, &bytes, NO_FLAGS)?;
        }
        if verdict.is_some_and(|verdict| verdict.is_untracked) {
            let link = pair.ends.to.index.to_ne_bytes();
            let mut bytes = [0; template::SIZE];
            bytes[template::WAY + way::TO..][..link.len()].copy_from_slice(&link);
            self.map.insert(&key_on_arrival(&pair), &bytes, NO_FLAGS)?;
        }
        Ok(())
    }

    /// Removes the templates of the pairs that are no longer busy, and hands their remaining
    /// connections over to conntrack. Returns whether there were any such pairs.
    pub fn remove_expired(&mut self, now: Instant) -> bool {
        let expired = self.examined.take_expired(now);
        for pair in &expired {
            remove(&mut self.map, pair);
        }
        self.sweep(Sweep::Old, expired.iter());
        !expired.is_empty()
    }

    /// Invalidates the cached paths, and hands all young connections over to conntrack. Tracked
    /// pairs keep their verdicts, because each of their SYNs still goes through the host's rules.
    /// The SYNs of untracked pairs don't, so the templates of those pairs are removed.
    pub fn void(&mut self) {
        let is_untracked = |pair: &&Pair| {
            let verdict = self.examined.verdict(pair);
            verdict.is_some_and(|verdict| verdict.is_untracked)
        };
        for pair in self.examined.pairs().filter(is_untracked) {
            remove(&mut self.map, pair);
        }
        self.generation = self.generation.wrapping_add(1);
        if let Err(error) = self.write_youth() {
            debug!(%error, "cannot void the templates, which expire within a second");
        }
        self.sweep(Sweep::All, self.examined.pairs());
    }

    /// Like [`Self::void`], but removes the templates of all pairs, so that each pair has to be
    /// examined again.
    pub fn withdraw(&mut self) {
        for pair in self.examined.pairs() {
            remove(&mut self.map, pair);
        }
        self.void();
    }

    /// Like [`Self::withdraw`], but also makes later calls to [`Self::write`] do nothing.
    pub fn close(&mut self) {
        self.is_closed = true;
        self.withdraw();
    }

    /// Starts a single sweep. Tries each pair's pod link in turn, until one link accepts the
    /// command.
    fn sweep<'a>(&self, sweep: Sweep, pairs: impl Iterator<Item = &'a Pair>) {
        for pair in pairs {
            if self.sweeper.start(sweep, pair.pod_link()) {
                return;
            }
        }
    }

    fn write_youth(&mut self) -> Result<(), MapError> {
        let mut bytes = [0; youth::SIZE];
        bytes[..youth::BRIDGE].copy_from_slice(&self.generation.to_ne_bytes());
        bytes[youth::BRIDGE..youth::HAS_UNTRACKED].copy_from_slice(&self.bridge.to_ne_bytes());
        bytes[youth::HAS_UNTRACKED] = self.has_untracked.into();
        self.youth.set(0, &bytes, NO_FLAGS)
    }
}

/// The keys of the templates for the client's and for the server's packets.
fn keys(pair: &Pair) -> [[u8; pair::SIZE]; 2] {
    let [original, replies] = Flow::of(&pair.connection);
    let directions = [
        (original, replies, pair.ends),
        (replies, original, pair.ends.reversed()),
    ];
    directions.map(|(arriving, answers, ends)| {
        let mut key = [0; pair::SIZE];
        key[..pair::LEAVING].copy_from_slice(arriving.bytes());
        key[pair::LEAVING..pair::FROM].copy_from_slice(answers.opposite().bytes());
        key[pair::FROM..pair::TO].copy_from_slice(&ends.from.index.to_ne_bytes());
        key[pair::TO..].copy_from_slice(&ends.to.index.to_ne_bytes());
        key
    })
}

/// The key under which the programs look up an untracked pair when a SYN arrives. The SYN's output
/// link is not known yet at that point, so the key has 0 in its place.
fn key_on_arrival(pair: &Pair) -> [u8; pair::SIZE] {
    let [mut key, _] = keys(pair);
    key[pair::TO..].fill(0);
    key
}

fn remove(map: &mut HashMap<MapData, [u8; pair::SIZE], [u8; template::SIZE]>, pair: &Pair) {
    for key in keys(pair).into_iter().chain([key_on_arrival(pair)]) {
        // The removal fails only if there is no template.
        let _ = map.remove(&key);
    }
}
