//! Types shared by the daemon and the commands. This crate depends on no feature's code, does not
//! access the kernel, and does no asynchronous I/O.
//!
//! - [`config`]: the configuration, its validation, and the values derived from it
//! - [`trust`], [`tunnels`]: whether a node needs WireGuard, and whether it runs it
//! - [`status`], [`socket`]: the documents and requests of the daemon's HTTP API
//! - [`channel`]: the datagrams between nodes
//! - [`ports`], [`state_files`]: lists of ports and files, from which the manual is generated
//! - [`host`]: the local files that the configuration depends on
//! - [`release`]: the oldest release that is compatible with this one
//! - the other modules: nodes, and the names of kernel objects

#[macro_use]
mod catalog;
pub mod channel;
pub mod config;
mod guard;
pub mod host;
mod interner;
mod known_addresses;
pub mod names;
mod networks;
pub mod node_lists;
pub mod ports;
pub mod release;
pub mod socket;
pub mod state_files;
pub mod status;
mod toml_limits;
pub mod trust;
pub mod tunnel_keys;
pub mod tunnels;
pub mod view;

pub use feature_types::members::{Node, TunnelKeys};

pub use base::{Fatal, Problem, Severity, error_chain, escape, overlap};
pub use guard::Guard;
pub use interner::Interner;
pub use known_addresses::KnownAddresses;
pub use networks::{contains, gateway, node_addresses, overlay_addresses, same_family};
