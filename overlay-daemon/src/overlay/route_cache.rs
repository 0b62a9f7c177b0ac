//! A feature that remembers routes must forget them before the overlay deletes what they lead to.

use std::sync::{Arc, OnceLock};

/// The callback that empties the cache of a feature that remembers routes. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct RouteCache(Arc<OnceLock<Box<dyn Fn() + Send + Sync>>>);

impl RouteCache {
    /// Sets the callback. Only the first call has an effect.
    pub fn register(&self, flush: impl Fn() + Send + Sync + 'static) {
        self.0.get_or_init(|| Box::new(flush));
    }

    /// Makes the feature forget its routes, if one has registered.
    pub(super) fn flush(&self) {
        if let Some(flush) = self.0.get() {
            flush();
        }
    }
}
