//! Gives a reused address a clean start: the new pod inherits no rules, no conntrack entries and no
//! stale MAC in its neighbours' caches.
//!
//! All of this happens in ADD, because the previous pod's DEL may never have run.

mod address_flags;
mod clean_addresses;
pub mod connections;
pub mod neighbours;
