//! The overlay daemon: it programs the kernel so that every pod reaches the pods of all other nodes.
//!
//! # Layout
//! In reading order:
//!
//! - [`daemon`]: starts the tasks and connects them.
//! - [`config`]: the configuration file, environment variables and flags.
//! - [`system`]: files, timers and ports of this host.
//! - [`model`]: types that all modules share: nodes, names of kernel objects, severity, problems.
//! - [`membership`]: the sources of the set of nodes: a file, gossip, or the Kubernetes API.
//! - [`reconcile`]: computes the desired kernel state from the set of nodes and writes the differences.
//! - [`node`]: the interface to the CNI plugins: conflist, status file, leases, and `heddle cleanup`.
//! - [`policy`]: watches NetworkPolicies and enforces them.
//! - [`dataplane`]: probes through the overlay, path queries for `heddle trace`, drop counters, and the eBPF fast path.
//! - [`api`]: status, events, metrics and the web page over HTTP.
//!
//! `fuzzing` contains the entry points of the fuzz targets. Modules may use those above them in this list, except `daemon`, which
//! uses all of them.

pub mod api;
pub mod config;
pub mod daemon;
pub mod dataplane;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
pub mod membership;
pub mod model;
pub mod node;
pub mod policy;
pub mod reconcile;
pub mod system;
