//! Compares lists of `Arc`-shared nodes without dereferencing the nodes that both lists contain.
//! With thousands of nodes, the resulting cache misses would dominate the cost of a change.

use std::ops::Range;
use std::sync::Arc;

/// The ranges of `old` and `new` that remain after removing their common prefix and suffix.
/// Elements are compared by pointer.
pub fn changed_ranges<T>(old: &[Arc<T>], new: &[Arc<T>]) -> (Range<usize>, Range<usize>) {
    let is_shared = |(old, new): &(&Arc<T>, &Arc<T>)| Arc::ptr_eq(old, new);
    let start = old.iter().zip(new).take_while(is_shared).count();
    let from_end = old[start..].iter().rev().zip(new[start..].iter().rev());
    let common_end = from_end.take_while(is_shared).count();
    (start..old.len() - common_end, start..new.len() - common_end)
}

/// Makes `list` a copy of `new`. Returns whether their contents differed.
pub fn assign<T: Eq>(list: &mut Vec<Arc<T>>, new: &[Arc<T>]) -> bool {
    let (removed, added) = changed_ranges(list, new);
    let has_changed = list[removed.clone()] != new[added.clone()];
    list.splice(removed, new[added].iter().cloned());
    has_changed
}

#[cfg(test)]
mod tests {
    use itertools::Itertools;

    use super::*;

    #[test]
    fn assign_copies_any_list_and_reports_changes() {
        let lists = [1, 2, 2, 3]
            .map(Arc::new)
            .into_iter()
            .powerset()
            .collect_vec();
        for (old, new) in lists.iter().cartesian_product(&lists) {
            let mut list = old.clone();
            assert_eq!(assign(&mut list, new), old != new);
            assert_eq!(list, *new);
        }
    }
}
