//! Diagnostics behind the operator's commands. They run on a single node, and read the daemon's
//! status API and the kernel's state.
//!
//! Only commands enter pod namespaces: the daemon is long-running, so it has no `CAP_SYS_ADMIN`. A
//! trace therefore cannot see into pods on other nodes.
//!
//! # Terms
//! - *Openings* and *blockades* are defined in the crate `local-node`.
//! - A *guard* is a built-in firewall rule that protects the node or other pods.
//! - A *network* is a named group of containers that may reach each other. Containers that don't
//!   specify one are in the default network. Containers in an *internal* network can only reach
//!   each other.
//! - A peer is *established* if it answers the daemon's probes through the overlay, *unreachable*
//!   if it does not, and *down* if the membership source considers it dead.
//! - A *hop* is an object on a traced packet's path. Each *step* of a trace appends hops. A step
//!   ends the trace by returning `Step::Break`, which `?` propagates, when a hop is marked as
//!   `lost` or when `require` gets a kernel error.
//! - A *frontend* is one combination of a Service's address, port and protocol.
//!
//! # Layout
//! - [`doctor`]: checks for known causes of lost connectivity; [how to add one](doctor)
//! - [`trace`]: the path of a packet, hop by hop
//! - [`check`]: connections between two temporary pods, the node and its peers
//! - [`pods`]: this node's pods and their addresses
//! - [`directory`]: container lookup by name, id or interface
//! - [`services`]: the Services that this node implements
//! - [`cluster`]: the state of all nodes, and the connections between them
//! - [`gc`]: cleanup of what deleted pods left behind
//! - [`report`]: an archive for bug reports
//! - `inventory`: the leases and links of this node's pods
//! - `legacy_proxy`: kube-proxy's chains in iptables-legacy
//! - `addresses`: helpers for IP addresses

mod addresses;
pub mod check;
pub mod cluster;
pub mod directory;
pub mod doctor;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
pub mod gc;
mod inventory;
mod legacy_proxy;
pub mod pods;
pub mod report;
pub mod services;
pub mod trace;
