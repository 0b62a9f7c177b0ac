//! Types that the parts of the daemon exchange: nodes, their names in the kernel, health and problems.

mod escape;
mod guard;
mod health;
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
pub use health::Health;
pub use networks::{node_addresses, overlap};
pub use problem::{Problem, error_chain};
pub use severity::Severity;
