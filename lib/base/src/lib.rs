//! Types and helpers that most crates share: address families, IP networks, MAC addresses,
//! transport protocols and ports, errors with remedies, syntax errors, escaping of untrusted text,
//! lists in messages, back-off, threads and lenient deserialization. The crate builds on any
//! operating system.

mod backoff;
pub mod daemon_table;
mod escape;
mod family;
pub mod lenient;
mod list;
mod mac;
mod network;
mod nullable;
mod port_list;
mod problem;
mod protocol;
mod severity;
pub mod syntax;
mod thread;

pub use backoff::Backoff;
pub use escape::escape;
pub use family::IpFamily;
pub use list::short_list;
pub use mac::{Mac, ParseMacError};
pub use network::{
    address_number, all_addresses, networks_between, overlap, subnet_of, with_prefix,
};
pub use nullable::nullable;
pub use port_list::{InvalidPorts, PortList, PortRange};
pub use problem::{Fatal, Problem, error_chain};
pub use protocol::Protocol;
pub use severity::Severity;
pub use thread::spawn_thread;
