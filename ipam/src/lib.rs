//! The IPAM plugins `host-local` and `static`.
//!
//! Other plugins can call them in-process, passing on their own [`cni::Call`]. They only access
//! files in their data directory.
//!
//! An *attachment* is one interface of one container in one network. A *lease* is a file that is
//! named after an address and contains its *owner*: a container id and an interface name. The
//! *index* caches each owner's addresses.
//!
//! A *code* is a CNI error code ([`cni::Code`]): 4 for invalid environment variables, 5 for an I/O
//! failure, 7 for an invalid configuration, 11 for "try again later", and 50 for "not available".
//!
//! # Layout
//!
//! - `host_local`: the plugin [`HostLocal`]
//!   - `conf`, `range`: the configuration
//!   - `allocate`: selection of the addresses for an attachment
//!   - `store`: the leases of a network, protected by a lock
//!   - `lease`, `lock`, `index`: the files of the store
//!   - `names`, `name_sources`: the DNS names of leases, and how each runtime passes those names
//!   - `memory`: each container's previous addresses, so that it gets them again
//! - `static_addresses`: the plugin [`Static`]
//! - `requests`: keys of the configuration that both plugins use

mod host_local;
mod requests;
mod static_addresses;

#[cfg(any(test, feature = "fuzzing"))]
pub use host_local::fuzzing;
pub use host_local::{
    DEFAULT_NAMESPACE, HOLDER_ARG, HostLocal, Lease, LeaseDetails, Lookups, MAX_NAMES, Memory,
    MemoryFile, NameStore, Owner, Record, default_directory, holder, index_directory,
    leased_addresses, memory_directory, names_directory, nomad_namespace, read_current_leases,
    read_lease, read_leases,
};
pub use static_addresses::Static;
