//! The IPAM plugins `host-local` and `static`.
//!
//! Other plugins can call them in the same process, with the [`cni::Call`] that they received. They only access files in
//! their data directory.
//!
//! # Layout
//!
//! - `host_local`: the plugin [`HostLocal`]
//!   - `conf`, `range`, `resolv_conf`: the configuration
//!   - `allocate`: selection of the addresses for an attachment
//!   - `store`: the leases of a network, protected by a lock
//!   - `lease`, `lock`, `index`: the files of the store
//!   - `names`, `name_sources`: the DNS names of leases, and where runtimes pass them
//! - `static_addresses`: the plugin [`Static`]
//! - `requests`: keys of the configuration that both plugins use

mod host_local;
mod requests;
mod static_addresses;

#[cfg(any(test, feature = "fuzzing"))]
pub use host_local::fuzzing;
pub use host_local::{
    HostLocal, Lease, LeaseDetails, NameStore, Owner, leased_addresses, read_current_leases,
    read_lease, read_leases,
};
pub use static_addresses::Static;
