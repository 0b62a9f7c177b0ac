//! What every feature builds on: its entry point, the shared state, conditions, events, metrics, ports and state files.

pub mod cache;
mod cleanup;
pub mod conditions;
mod context;
pub mod events;
mod feature;
pub mod health;
mod metrics;
pub mod ports;
mod state;
pub mod state_files;

pub use cleanup::Cleanup;
pub use context::{Context, Exit};
pub use feature::{Error, Feature};
pub use metrics::Metrics;
pub use state::{ExitGuard, State};

/// Replaces the value of an output, and notifies its receivers only if it differs.
pub fn publish<T: PartialEq>(output: &tokio::sync::watch::Sender<T>, value: T) {
    output.send_if_modified(|current| {
        let has_changed = *current != value;
        if has_changed {
            *current = value;
        }
        has_changed
    });
}
