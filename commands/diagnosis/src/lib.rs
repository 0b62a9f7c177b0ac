//! The diagnosis behind the operator's commands. It runs on one node, and reads the status API of the daemon and the state of the kernel.
//!
//! # Layout
//! - [`client`]: requests to the daemon's status API
//! - [`doctor`]: checks for known causes of lost connectivity; [how to add one](doctor)
//! - [`trace`]: the path of a packet, hop by hop
//! - [`check`]: connections between two temporary pods, the node and its peers
//! - [`pods`]: the pods of this node with their addresses
//! - [`directory`]: the container that a name, an id or an interface stands for
//! - [`services`]: the Services that this node implements
//! - [`cluster`]: the state of all nodes, and the connections between them
//! - [`firewall`]: what a node needs from the host's firewall, and the rules that refuse it
//! - [`gc`]: removal of what deleted pods left
//! - [`report`]: an archive for bug reports
//! - `inventory`, `packet_filter`: the leases and links of this node's pods, and the packet filters of other programs
//! - `addresses`: helpers for IP addresses

mod addresses;
pub mod check;
pub mod client;
pub mod cluster;
pub mod directory;
pub mod doctor;
pub mod exposure;
pub mod firewall;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
pub mod gc;
mod inventory;
mod packet_filter;
pub mod pods;
pub mod report;
pub mod services;
pub mod trace;
