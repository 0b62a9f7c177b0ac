//! Stores equal values once.

use std::collections::HashSet;
use std::hash::Hash;
use std::sync::Arc;

/// A set of shared values. Values that nobody else uses are removed when the set would have to
/// grow.
#[derive(Debug)]
pub struct Interner<T: ?Sized>(HashSet<Arc<T>>);

impl<T: ?Sized> Default for Interner<T> {
    fn default() -> Self {
        Self(HashSet::new())
    }
}

impl<T: Eq + Hash + ?Sized> Interner<T> {
    /// Replaces `value` with an equal stored value, or stores it if there is none.
    pub fn share(&mut self, value: &mut Arc<T>) {
        if let Some(stored) = self.0.get(value) {
            value.clone_from(stored);
            return;
        }
        if self.0.len() == self.0.capacity() {
            self.0.retain(|stored| Arc::strong_count(stored) > 1);
            // Doubling the capacity amortises the search for unused values.
            self.0.reserve(self.0.len() + 1);
        }
        self.0.insert(value.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_values_are_stored_once() {
        let mut shared = Interner::<str>::default();
        let [mut first, mut second] = [Arc::from("a"), Arc::from("a")];
        shared.share(&mut first);
        shared.share(&mut second);
        assert!(Arc::ptr_eq(&first, &second));
    }

    #[test]
    fn unused_values_are_removed() {
        let mut shared = Interner::<str>::default();
        let mut used: Arc<str> = "used".into();
        shared.share(&mut used);
        for number in 0..1000 {
            shared.share(&mut number.to_string().into());
        }
        assert!(shared.0.len() < 10, "{}", shared.0.len());
        assert!(shared.0.contains("used"));
    }
}
