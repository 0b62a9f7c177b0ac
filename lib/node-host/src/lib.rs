//! Host state that both the daemon and the CLI read, from the kernel and from the files of plugins
//! and container runtimes.

pub mod conflists;
pub mod cpu_statistics;
pub mod forwarding;
pub mod leases;
mod links;
pub mod own_conflist;
pub mod pod_name;
pub mod pod_network;
pub mod port_mapping;
pub mod resolver_files;
pub mod routing_rules;
pub mod run_files;
pub mod runtime;
pub mod source_check;
pub mod state_file;
pub mod tables;
pub mod volumes;

pub use links::{host_addresses, is_pod_port};
