//! Lets the overlay flush another feature's route cache before deleting objects that the cached
//! routes refer to.

use std::sync::{Arc, OnceLock};

/// A callback that flushes a feature's route cache. Clones share the callback.
#[derive(Clone, Default)]
pub(crate) struct RouteCache(Arc<OnceLock<Box<dyn Fn() + Send + Sync>>>);

impl RouteCache {
    /// Sets the callback. Only the first call has an effect.
    pub fn register(&self, flush: impl Fn() + Send + Sync + 'static) {
        self.0.get_or_init(|| Box::new(flush));
    }

    /// Runs the callback, if one is registered.
    pub(super) fn flush(&self) {
        if let Some(flush) = self.0.get() {
            flush();
        }
    }
}
