//! The order in which a node claims slots. It differs by node name, so that nodes that start
//! together rarely compete.

use crate::record::name_hash;

/// A permutation of all slots, whose start and stride are derived from a hash of the node name.
#[derive(Debug)]
pub struct SlotOrder {
    first: u64,
    step: u64,
    slots: u64,
}

impl SlotOrder {
    /// `None` if there are no slots.
    pub fn new(name: &str, slots: u64) -> Option<Self> {
        let hash = name_hash(name);
        // The upper half of the hash selects the start, and the lower half the step.
        let first = (hash >> 32).checked_rem(slots)?;
        let mut step = 1 + (hash & 0xffff_ffff) % slots;
        // Only a step that is coprime to the number of slots visits all of them.
        while gcd(step, slots) != 1 {
            step += 1;
        }
        Some(Self { first, step, slots })
    }

    /// The slot at a position; the positions from 0 to `slots` - 1 cover all slots.
    pub fn slot(&self, position: u64) -> u32 {
        // Both factors are below 2³³, and the result is below `slots`, which fits u32.
        ((self.first + position * self.step) % self.slots) as u32
    }
}

/// The greatest common divisor, by Euclid's algorithm.
fn gcd(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { gcd(b, a % b) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_covers_every_slot_once_and_differs_by_name() {
        for slots in [1, 2, 3, 7, 64, 256, 1000] {
            for name in ["a", "node-1", "node-2"] {
                let order = SlotOrder::new(name, slots).unwrap();
                let mut all: Vec<u32> = (0..slots).map(|position| order.slot(position)).collect();
                all.sort_unstable();
                assert!(all.iter().copied().eq(0..slots as u32), "{name} {slots}");
            }
        }
        assert!(SlotOrder::new("a", 0).is_none());
        let firsts: std::collections::BTreeSet<u32> = (0..100)
            .filter_map(|n| SlotOrder::new(&format!("node-{n}"), 1 << 16))
            .map(|order| order.slot(0))
            .collect();
        assert!(firsts.len() >= 98);
    }

    #[test]
    fn largest_slot_count_does_not_overflow() {
        let slots = u64::from(u32::MAX);
        let order = SlotOrder::new("a", slots).unwrap();
        assert!(u64::from(order.slot(slots - 1)) < slots);
    }
}
