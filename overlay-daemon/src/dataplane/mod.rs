//! The data path: measurements, the eBPF fast path, the kernel's drop counters, and the announcement of routes.

pub mod bgp;
pub mod connection_limit;
pub mod drops;
pub mod fast_path;
pub mod packet_filter;
pub mod path_query;
pub mod probe;
pub mod summary;
pub mod tunnel_counters;
