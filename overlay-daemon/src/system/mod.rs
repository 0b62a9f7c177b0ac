//! What all parts of the daemon need from this host: access to files, the node's identity, clocks, timers, sockets, the leases and the source check of pods, and the names of
//! processes that hold a port.

pub mod access;
pub mod clocks;
pub mod ebpf;
pub mod forwarding;
pub(crate) mod http_connections;
pub mod identity;
pub mod leases;
pub mod name_conflict;
pub mod notify;
pub mod pod_name;
pub mod poll;
pub mod port_holder;
pub(crate) mod raw_keys;
pub mod sockets;
pub mod source_check;
pub mod ticks;
