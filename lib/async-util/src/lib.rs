//! Async helpers shared by the daemon, the Kubernetes client and the controller: timers, HTTP
//! connection handling, and publishing to watch channels.

pub mod http_connections;
pub mod ticks;

/// Stores `value` in a watch channel. Receivers are only notified if the value changed.
pub fn publish<T: PartialEq>(output: &tokio::sync::watch::Sender<T>, value: T) {
    output.send_if_modified(|current| {
        let has_changed = *current != value;
        if has_changed {
            *current = value;
        }
        has_changed
    });
}
