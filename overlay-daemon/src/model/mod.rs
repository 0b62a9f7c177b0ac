//! Types that the parts of the daemon exchange: nodes, their names in the kernel, and problems.

mod escape;
mod guard;
mod interner;
mod known_addresses;
pub mod names;
mod networks;
pub mod node_lists;
mod problem;
mod severity;
pub mod tunnel_keys;
pub mod view;

pub use escape::escape;
pub use gossip::{Node, TunnelKeys};
pub use guard::Guard;
pub use interner::Interner;
pub use known_addresses::KnownAddresses;
pub use networks::{contains, gateway, node_addresses, overlap, overlay_addresses, same_family};
pub use problem::{Problem, error_chain, netlink_problem};
pub use severity::Severity;
