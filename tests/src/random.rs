//! Reproducible random numbers.
use std::env;
use std::ops::Range;

use anyhow::Context;

use crate::Result;

/// SplitMix64.
#[derive(Debug)]
pub struct Random(u64);

impl Random {
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Starts with the seed in `HEDDLE_SEED`, or with 1, and prints it.
    pub fn from_environment() -> Result<Self> {
        let seed = number_in_environment("HEDDLE_SEED", 1)?;
        println!("HEDDLE_SEED={seed}");
        Ok(Self(seed))
    }

    /// `count` consecutive seeds, or as many as `HEDDLE_SEEDS` says, from `HEDDLE_SEED` or 1.
    pub fn seeds(count: u64) -> Result<Range<u64>> {
        let first = number_in_environment("HEDDLE_SEED", 1)?;
        Ok(first..first + number_in_environment("HEDDLE_SEEDS", count)?)
    }

    /// A number from 0 to `limit - 1`.
    pub fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % limit as u64) as usize
    }

    /// One of the items; `None` if there is none.
    pub fn choose<T>(&mut self, items: impl IntoIterator<Item = T>) -> Option<T> {
        self.shuffled(items).pop()
    }

    /// True in one of `count` cases.
    pub fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    /// Each power of two up to `2^bits` is equally likely.
    pub fn size(&mut self, bits: usize) -> usize {
        let limit = 1 << self.below(bits + 1);
        1 + self.below(limit)
    }

    /// The items in a random order (Fisher-Yates).
    pub fn shuffled<T>(&mut self, items: impl IntoIterator<Item = T>) -> Vec<T> {
        let mut items: Vec<T> = items.into_iter().collect();
        for last in (1..items.len()).rev() {
            items.swap(last, self.below(last + 1));
        }
        items
    }
}

pub fn number_in_environment(name: &str, default: u64) -> Result<u64> {
    let number = env::var(name).map_or(Ok(default), |text| text.parse());
    number.with_context(|| format!("{name} must be a number"))
}
