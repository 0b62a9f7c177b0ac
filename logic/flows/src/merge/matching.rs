//! Assigns the departures' connections to the arrivals that may describe them, leaving as few as
//! possible unmatched.
//!
//! First, each pair greedily takes what both of its rows have left, in the caller's order. With
//! clock skew, that can use up the only arrival that another departure could match. Augmenting
//! paths, as in a maximum-flow algorithm, then move connections to other pairs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The indexes of two rows that may describe the same connections.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pair {
    pub departure: usize,
    pub arrival: usize,
}

pub(super) struct Matching {
    /// For each row, the number of unmatched connections.
    left: Vec<u64>,
    pairs: Vec<Pair>,
    /// For each pair, the number of matched connections.
    counts: Vec<u64>,
    /// Maps each row that is in a pair to the indexes of its pairs.
    pairs_of_row: BTreeMap<usize, Vec<usize>>,
}

/// A path from a departure to an arrival, both of which have unmatched connections.
struct AugmentingPath {
    ends: Pair,
    /// The indexes of the pairs that gain connections.
    growing: Vec<usize>,
    /// The indexes of the pairs between them, which lose as many.
    shrinking: Vec<usize>,
}

impl Matching {
    /// `counts` has the number of connections of each row.
    pub fn new(counts: Vec<u64>) -> Self {
        Self {
            left: counts,
            pairs: Vec::new(),
            counts: Vec::new(),
            pairs_of_row: BTreeMap::new(),
        }
    }

    /// Adds pairs, which must be ordered most likely first. No row loses a connection that earlier
    /// pairs matched.
    pub fn extend(&mut self, pairs: &[Pair]) {
        for pair in pairs {
            self.add(*pair);
        }
        let departures: BTreeSet<usize> = self.pairs.iter().map(|pair| pair.departure).collect();
        let mut dead_ends = BTreeSet::new();
        for departure in departures {
            while let Some(path) = self.find_path(departure, &mut dead_ends) {
                self.augment(&path);
            }
        }
    }

    /// Each pair with its number of matched connections.
    pub fn counts(self) -> impl Iterator<Item = (Pair, u64)> {
        self.pairs.into_iter().zip(self.counts)
    }

    /// Adds a pair, which takes as many connections as both of its rows have left.
    fn add(&mut self, pair: Pair) {
        let count = self.left[pair.departure].min(self.left[pair.arrival]);
        for row in [pair.departure, pair.arrival] {
            self.left[row] -= count;
            let indexes = self.pairs_of_row.entry(row).or_default();
            indexes.push(self.pairs.len());
        }
        self.pairs.push(pair);
        self.counts.push(count);
    }

    /// Searches breadth first for a path from the departure `start` to an arrival with connections
    /// left. After a failure, adds the visited rows to `dead_ends`: no later path leads through
    /// them.
    fn find_path(&self, start: usize, dead_ends: &mut BTreeSet<usize>) -> Option<AugmentingPath> {
        if self.left[start] == 0 {
            return None;
        }
        // For each visited row, the pair through which the search reached it.
        let mut reached_by = BTreeMap::new();
        let mut departures = VecDeque::from([start]);
        while let Some(departure) = departures.pop_front() {
            for &index in &self.pairs_of_row[&departure] {
                let arrival = self.pairs[index].arrival;
                if dead_ends.contains(&arrival) || reached_by.contains_key(&arrival) {
                    continue;
                }
                reached_by.insert(arrival, index);
                if self.left[arrival] > 0 {
                    return Some(self.trace_back(start, arrival, &reached_by));
                }
                // The arrival is used up. A rival departure that holds some of its connections may
                // find them elsewhere.
                for &taken in &self.pairs_of_row[&arrival] {
                    let rival = self.pairs[taken].departure;
                    if self.counts[taken] > 0 && rival != start && !reached_by.contains_key(&rival)
                    {
                        reached_by.insert(rival, taken);
                        departures.push_back(rival);
                    }
                }
            }
        }
        dead_ends.extend(reached_by.into_keys());
        None
    }

    /// Reconstructs the search's path from the departure `start` to the arrival `end`.
    fn trace_back(
        &self,
        start: usize,
        end: usize,
        reached_by: &BTreeMap<usize, usize>,
    ) -> AugmentingPath {
        let mut path = AugmentingPath {
            ends: Pair {
                departure: start,
                arrival: end,
            },
            growing: Vec::new(),
            shrinking: Vec::new(),
        };
        let mut arrival = end;
        loop {
            let growing = reached_by[&arrival];
            path.growing.push(growing);
            let departure = self.pairs[growing].departure;
            if departure == start {
                return path;
            }
            let shrinking = reached_by[&departure];
            path.shrinking.push(shrinking);
            arrival = self.pairs[shrinking].arrival;
        }
    }

    /// Matches as many further connections as the path permits.
    fn augment(&mut self, path: &AugmentingPath) {
        let Pair { departure, arrival } = path.ends;
        let unmatched = self.left[departure].min(self.left[arrival]);
        let movable = path.shrinking.iter().map(|index| self.counts[*index]);
        let count = movable.fold(unmatched, u64::min);
        self.left[departure] -= count;
        self.left[arrival] -= count;
        for &index in &path.growing {
            self.counts[index] += count;
        }
        for &index in &path.shrinking {
            self.counts[index] -= count;
        }
    }
}
