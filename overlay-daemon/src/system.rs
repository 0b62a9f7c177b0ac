//! OS helpers that only the daemon needs: addresses, clocks, random bytes, sockets, eBPF, TLS with
//! raw keys, systemd notifications, and finding the process that holds a port.

pub mod addresses;
pub mod clocks;
pub mod ebpf;
pub mod file_version;
pub mod frames;
pub mod link_events;
pub mod name_conflict;
pub mod notify;
pub mod pod_links;
pub mod poll;
pub mod port_holder;
pub(crate) mod random;
pub(crate) mod raw_keys;
pub(crate) mod readiness;
pub mod sockets;
pub mod tcx;
pub mod vpn;
pub mod waker;
